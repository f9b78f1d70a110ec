/** Who uses the console, and what they may do. */
import { ApiError, api, asError, credentials, ok, type Schemas } from './api';

export type Verb = 'read' | 'write' | 'delete';

class Session {
  /** `undefined` until the node has answered, `null` for somebody who has to log in. */
  me = $state.raw<Schemas['Me'] | null>();
  /** Why it is not known. */
  error = $state.raw<Error>();
  /** Whether there was a session that ended by itself. */
  hasEnded = $state(false);
  #asking: Promise<void> | undefined;

  constructor() {
    // A 401 may also mean that this route needs more than being on the node's machine.
    credentials.onRefused = () => {
      if (this.me) void this.refresh();
    };
  }

  /** Whether a right reaches anywhere. An area is `devices`, `cluster`, `audit`, … or a kind of the catalog. */
  may(area: string, verb: Verb = 'read'): boolean {
    return this.reach(area, verb) !== undefined;
  }

  /** The query of the devices that a right is for; `*` for all. */
  reach(area: string, verb: Verb = 'read'): string | undefined {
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
    // Nothing that was loaded stays in memory for the next person.
    location.assign('/');
  }

  adopt(me: Schemas['Me'] | null): void {
    this.hasEnded = me === null && Boolean(this.me);
    credentials.csrf = me?.csrf ?? undefined;
    this.error = undefined;
    // Whatever asks for rights would load again.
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
