/** Versions of a configuration: `v2.10` comes after `v2.9`. */
import { allOf, term } from './query';

export interface ConfigurationSpec {
  description?: string;
  type?: string;
  site?: string;
  active?: string;
  versions: Record<string, unknown>;
}

/** Encodes a version as in queries and counts: `v2.3` is 2000003. */
export function versionNumber(version: string): number {
  const [major = 0, minor = 0] = version.slice(1).split('.').map(Number);
  return major * 1_000_000 + minor;
}

/** Newest first. */
export function versions(spec: ConfigurationSpec): string[] {
  return Object.keys(spec.versions).sort((one, other) => versionNumber(other) - versionNumber(one));
}

export function activeVersion(spec: ConfigurationSpec): string {
  return spec.active ?? versions(spec)[0] ?? '';
}

export function nextVersion(spec: ConfigurationSpec): string {
  return (versions(spec)[0] ?? 'v1.0').replace(/\d+$/, (minor) => String(Number(minor) + 1));
}

/** The query for the devices that a configuration applies to. */
export function targetQuery(spec: ConfigurationSpec): string {
  const said = (field: 'type' | 'site') => (spec[field] && spec[field] !== '*' ? term(field, spec[field]) : '');
  return allOf(said('type'), said('site')) || '*';
}
