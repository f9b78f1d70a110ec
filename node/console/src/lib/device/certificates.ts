import type { Schemas } from '../api';

type Certificate = Pick<Schemas['Certificate'], 'status' | 'not_after' | 'last_used'>;

/** Returns the latest past expiry of an active certificate, unless the device has used a valid one since. */
export function blockingExpiry(certificates: Certificate[], now: number): number | undefined {
  const active = certificates
    .filter(({ status }) => status === 'active')
    .map(({ not_after, last_used }) => ({
      expiresAt: not_after ? Date.parse(not_after) : Infinity,
      usedAt: last_used ? Date.parse(last_used) : 0,
    }));
  const lastValidUse = Math.max(0, ...active.filter(({ expiresAt }) => expiresAt >= now).map(({ usedAt }) => usedAt));
  const expired = active.filter(({ expiresAt, usedAt }) => expiresAt < now && usedAt >= lastValidUse);
  return expired.length > 0 ? Math.max(...expired.map(({ expiresAt }) => expiresAt)) : undefined;
}
