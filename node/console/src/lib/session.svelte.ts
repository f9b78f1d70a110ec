/** The current user and their permissions. */
import { ApiError, api, asError, credentials, ok, type Schemas } from './api';

export type Verb = 'read' | 'write' | 'delete';

class Session {
  /** `undefined` until the node has responded. `null` if the user must log in. */
  me = $state.raw<Schemas['Me'] | null>();
  /** The error from loading the user. */
  error = $state.raw<Error>();
  /** Whether a session expired or was ended elsewhere. */
  hasEnded = $state(false);
  #asking: Promise<void> | undefined;

  constructor() {
    // A 401 can also mean that the route is closed to the user `local`, so check the session.
    credentials.onRefused = () => {
      if (this.me) void this.refresh();
    };
  }

  /**
   * Whether the user has a permission for at least some devices. An area is `devices`, `cluster`, `audit`, … or a
   * resource kind.
   */
  may(area: string, verb: Verb = 'read'): boolean {
    return this.scope(area, verb) !== undefined;
  }

  /** The device query that limits a permission, or `*` if it is unlimited. */
  scope(area: string, verb: Verb = 'read'): string | undefined {
    return this.me?.rights[area]?.[verb];
  }

  refresh(): Promise<void> {
    this.#asking ??= this.#ask().finally(() => (this.#asking = undefined));
    return this.#asking;
  }

  async login(name: string, password: string): Promise<void> {
    this.adopt(await ok(api.POST('/api/v1/login', { body: { name, password } })));
  }

  async logout(): Promise<void> {
    await ok(api.POST('/api/v1/logout'));
    // A full reload clears the loaded data before the next user logs in.
    location.assign('/');
  }

  adopt(me: Schemas['Me'] | null): void {
    this.hasEnded = me === null && Boolean(this.me);
    credentials.csrf = me?.csrf ?? undefined;
    this.error = undefined;
    // Assigning an equal value would reload everything that depends on permissions.
    if (JSON.stringify(me) !== JSON.stringify(this.me)) this.me = me;
  }

  async #ask(): Promise<void> {
    try {
      this.adopt(await ok(api.GET('/api/v1/me')));
    } catch (error) {
      if (error instanceof ApiError && error.status === 401) this.adopt(null);
      else this.error = asError(error);
    }
  }
}

export const session = new Session();
