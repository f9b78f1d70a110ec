import { asError, raw } from '$lib/api';
import { allOf, parseSyntaxError } from '$lib/query';
import { decode, withMaintenance, type DeviceMap } from './clusters';

interface MapQuery {
  q: string;
  at: string;
  view: string;
  level: number;
}

/** The map API counts devices by state only, so devices in maintenance need a request of their own. */
export async function fetchMap(query: MapQuery, signal: AbortSignal): Promise<DeviceMap> {
  const read = async (filter: string) => {
    const response = await raw('GET', '/api/v1/map', { query: { ...query, q: allOf(query.q, filter) }, signal });
    return decode(await response.arrayBuffer());
  };
  try {
    return withMaintenance(...(await Promise.all([read('maintenance:false'), read('maintenance:true')])));
  } catch (error) {
    // Throws the syntax error again, with a column that refers to the query as typed.
    if (parseSyntaxError(asError(error).message)) await read('');
    throw error;
  }
}
