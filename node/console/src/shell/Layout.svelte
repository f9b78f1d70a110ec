<!-- @component The frame around every page: navigation, search and connection status. -->
<script lang="ts">
  import { action } from '$lib/action.svelte';
  import { clock } from '$lib/clock.svelte';
  import { live } from '$lib/live.svelte';
  import { load } from '$lib/load.svelte';
  import { link, router } from '$lib/router.svelte';
  import { session } from '$lib/session.svelte';
  import { theme } from '$lib/theme.svelte';
  import { toasts } from '$lib/toast.svelte';
  import { Button, Icon, Status, Time } from '$lib/ui';
  import { api, ok, optional } from '$lib/api';
  import { capitalize } from '$lib/format';
  import Description from '$lib/parts/Description.svelte';
  import { term } from '$lib/query';
  import { isUsed } from './families';
  import Logo from './Logo.svelte';
  import Navigation from './Navigation.svelte';
  import Outlet from './Outlet.svelte';
  import { SECTIONS } from './routes';
  import Shortcuts from './Shortcuts.svelte';

  let { name }: { name: string } = $props();

  let visibilityState = $state(document.visibilityState);
  let isMenuOpen = $state(false);
  let isListed = $state(false);
  let sought = $state('');
  let main: HTMLElement;
  let shownPath = router.path;

  const permitted = $derived(
    SECTIONS.flatMap((section) => section.places).filter(
      ({ areas, verb }) => areas.length === 0 || areas.some((area) => session.may(area, verb)),
    ),
  );
  const used = $state<Record<string, boolean | undefined>>({});
  load(
    async (signal) => {
      // An entry stays as it is while shards are unavailable.
      for (const { family } of permitted) if (family) used[family] = (await isUsed(family, signal)) ?? used[family];
    },
    { on: ['catalog'], every: 60, pace: 5 },
  );
  const places = $derived(
    permitted.filter(({ family, href }) => !family || router.path.startsWith(href) || used[family]),
  );

  live.open(() => visibilityState === 'visible');

  // Move the focus to the new page, as a real navigation does.
  $effect(() => {
    if (router.path === shownPath) return;
    shownPath = router.path;
    isMenuOpen = false;
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  });

  async function isCustomer(id: string): Promise<boolean> {
    const { count } = await ok(api.GET('/api/v1/devices/count', { params: { query: { q: term('customer', id) } } }));
    return count > 0;
  }

  /**
   * A device ID opens the device, and a customer ID lists the customer's devices. Text with query syntax is a query,
   * and other text is a substring search.
   */
  const search = action(async () => {
    const id = sought.trim();
    const isQuery = /[:<>*?()"]|(^|\s)(AND|OR|NOT)\s/.test(id);
    const asked = () => optional(ok(api.GET('/api/v1/devices/{id}', { params: { path: { id } } })));
    const device = id && (await asked().catch(() => undefined));
    const customer = id && !device && (await isCustomer(id).catch(() => false));
    sought = '';
    if (device) router.go(link.device(id));
    else if (customer) router.go(link.devices(term('customer', id)));
    else router.go(isQuery || !id ? link.devices(id) : `/devices?search=${encodeURIComponent(id)}`);
  });
</script>

<svelte:document bind:visibilityState />
<Shortcuts {places} bind:isListed />

<div class="frame">
  <aside class={{ open: isMenuOpen }} aria-label="Console">
    <button class="skip" onclick={() => main.focus()}>Skip to content</button>
    <a class="home wide-only" href="/"><Logo /></a>
    <Navigation {places} />
    <a class="account" href="/account" aria-label="Account of {name}">
      <Icon name="user" /><bdi class="truncate">{name}</bdi>
    </a>
  </aside>

  <header>
    <span class="narrow-only">
      <Button
        variant="quiet"
        icon="menu"
        aria-label="Menu"
        aria-expanded={isMenuOpen}
        onclick={() => (isMenuOpen = !isMenuOpen)}
      />
    </span>
    {#if session.may('devices')}
      <form
        role="search"
        onsubmit={(event) => {
          event.preventDefault();
          void search.run();
        }}
      >
        <Icon name="search" />
        <input
          bind:value={sought}
          data-search
          aria-label="Find a device"
          placeholder="Find a device"
          autocapitalize="off"
          spellcheck="false"
        />
        <kbd class="wide-only" aria-hidden="true">/</kbd>
      </form>
      <span class="freshness muted">
        {#if live.state === 'live'}<Status tone="ok" label="Live" />
        {:else if live.state === 'broken'}<Status tone="warn" label="Disconnected" />
        {:else}<Status tone="idle" label="Connecting" />{/if}
      </span>
    {/if}
    <Button variant="quiet" small title="Switch between UTC and local time" onclick={() => clock.toggle()}>
      {clock.utc ? 'UTC' : 'Local time'}
    </Button>
    <Button
      variant="quiet"
      icon={theme.dark ? 'sun' : 'moon'}
      aria-label="Switch to the {theme.dark ? 'light' : 'dark'} theme"
      onclick={() => theme.toggle()}
    />
    <span class="wide-only">
      <Button variant="quiet" icon="keyboard" aria-label="Keyboard shortcuts" onclick={() => (isListed = true)} />
    </span>
  </header>

  <main bind:this={main} tabindex="-1">
    {#if live.state === 'broken'}
      <p class="notice warn old">
        <strong role="alert">This data is out of date.</strong>
        {#if live.rejection}
          The node is running, but rejects requests. <Description text={capitalize(live.rejection)} />.
          {#if session.may('cluster')}<a href="/cluster">Open the cluster</a>{/if}
        {:else}
          The last update arrived <Time at={live.lastDigestAt} />. The console is reconnecting. If this node is down,
          start it or open the console on another node.
        {/if}
      </p>
    {/if}
    <Outlet />
    <div class="toasts" role="status">
      {#each toasts as { id, text } (id)}<div>{text}</div>{/each}
    </div>
  </main>
</div>

<style>
  .frame {
    display: grid;
    grid-template: 'aside header' 48px 'aside main' 1fr / 188px minmax(0, 1fr);
    min-height: 100dvh;
  }

  aside {
    position: sticky;
    top: 0;
    display: flex;
    flex-direction: column;
    grid-area: aside;
    height: 100dvh;
    padding: 0 10px 10px;
    overflow-y: auto;
    border-right: 1px solid var(--border);
    background: var(--surface);
  }

  .home {
    display: flex;
    flex: none;
    height: 48px;
    padding: 0 7px;
    text-decoration: none;
  }

  .account {
    display: flex;
    align-items: center;
    gap: 10px;
    margin-top: auto;
    padding: 6px 10px;
    color: var(--muted);
    font-weight: 500;
  }

  .skip {
    position: absolute;
    inset: 8px 10px auto;
    padding: 6px;
    border: 0;
    border-radius: var(--radius);
    background: var(--accent);
    color: var(--on-accent);
  }

  .skip:not(:focus) {
    transform: translateY(-60px);
  }

  header {
    position: sticky;
    z-index: 10;
    top: 0;
    display: flex;
    align-items: center;
    justify-content: end;
    gap: 4px;
    grid-area: header;
    padding: 0 16px 0 22px;
    border-bottom: 1px solid var(--border);
    background: var(--bg);
  }

  header > span {
    display: flex;
  }

  form {
    display: flex;
    flex: 0 1 340px;
    align-items: center;
    min-width: 0;
    margin-right: auto;
    color: var(--muted);
  }

  form input {
    flex: 1;
    width: 0;
    margin: 0 4px;
    border-color: transparent;
    background: none;
    color: var(--text);
  }

  .freshness {
    padding: 0 8px;
    font-size: 0.75rem;
  }

  main {
    grid-area: main;
    width: 100%;
    max-width: 1680px;
    margin: 0 auto;
    padding: 18px 22px 22px;
  }

  .old {
    position: sticky;
    z-index: 9;
    top: 56px;
    margin-bottom: 14px;
  }

  .toasts {
    position: fixed;
    z-index: 20;
    right: 16px;
    bottom: 16px;
    display: grid;
    gap: 6px;
    max-width: calc(100vw - 32px);
    pointer-events: none;
  }

  .toasts div {
    padding: 8px 14px;
    border-radius: var(--radius);
    background: var(--text);
    color: var(--bg);
    box-shadow: var(--shadow);
    overflow-wrap: anywhere;
  }

  header > .narrow-only {
    display: none;
  }

  @media (max-width: 760px) {
    .frame {
      grid-template: 'header' 48px 'main' 1fr / minmax(0, 1fr);
    }

    aside {
      position: fixed;
      z-index: 11;
      inset: 48px 0 0;
      height: auto;
    }

    aside:not(.open) {
      display: none;
    }

    header {
      padding: 0 6px;
    }

    header > .narrow-only {
      display: flex;
      margin-right: 6px;
    }

    main {
      padding: 14px 12px;
    }
  }
</style>
