/** The words of cameras, as people read them. */
import { request, type Schemas } from '$lib/api';
import { capital, words } from '$lib/format';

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
  return kind ? (KINDS[kind] ?? capital(words(kind))) : 'Upload';
}

/** An address of an event's media, for its own camera: another may have an event of the same id. */
export function mediaOf(activity: Activity, url: string): string {
  return url.includes('?') ? url : `${url}?camera_id=${encodeURIComponent(activity.camera_id)}`;
}

export function control<T>(method: string, what: string, camera: Camera, rest = '', body?: unknown): Promise<T> {
  return request<T>(method, `/api/control/${what}/${encodeURIComponent(camera.id)}${rest}`, { body });
}

/** The cursor of the next page: these lists are bare arrays, and name it in `Link`. */
export function nextCursor(answer: Response): string | undefined {
  const link = /<([^>]*)>; rel="next"/.exec(answer.headers.get('Link') ?? '')?.[1];
  return link && (new URL(link, location.origin).searchParams.get('cursor') ?? undefined);
}
