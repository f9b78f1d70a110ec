/** Labels and helpers for the camera API. */
import { request, type Schemas } from '$lib/api';
import { capitalize, humanize } from '$lib/format';

export type Camera = Schemas['Camera'];
export type Activity = Schemas['CameraEvent'];

export const KINDS: Record<string, string> = {
  MOTION_SMART: 'Person',
  MOTION_ALL: 'Any motion',
  MOTION: 'Motion',
  AUDIO_ALL: 'Any sound',
  AUDIO: 'Audio',
  SOUND: 'Sound',
};

export const MODES: Record<string, string> = { armed: 'Armed', livestreamonly: 'Live only', privacy: 'Privacy' };

export function kindText({ activity_type: kind }: Activity): string {
  return kind ? (KINDS[kind] ?? capitalize(humanize(kind))) : 'Upload';
}

/** Adds the camera ID to a media URL, because event IDs are unique only per camera. */
export function mediaUrl(activity: Activity, url: string): string {
  return url.includes('?') ? url : `${url}?camera_id=${encodeURIComponent(activity.camera_id)}`;
}

export function controlRequest<T>(method: string, what: string, camera: Camera, rest = '', body?: unknown): Promise<T> {
  return request<T>(method, `/api/control/${what}/${encodeURIComponent(camera.id)}${rest}`, { body });
}

/** Reads the next page's cursor from the `Link` header, because these responses are bare arrays. */
export function nextCursor(answer: Response): string | undefined {
  const link = /<([^>]*)>; rel="next"/.exec(answer.headers.get('Link') ?? '')?.[1];
  return link && (new URL(link, location.origin).searchParams.get('cursor') ?? undefined);
}
