<script lang="ts">
  import { router } from '$lib/router.svelte';
  import { Icon } from '$lib/ui';
  import { SECTIONS, type NavItem } from './routes';

  let { places }: { places: NavItem[] } = $props();
  const first = $derived(`/${router.path.split('/')[1] ?? ''}`);
</script>

<nav aria-label="Main">
  {#each SECTIONS as section (section.label)}
    {const shown = $derived(section.places.filter((place) => places.includes(place)))}
    {#if shown.length > 0}
      <p class="muted" aria-hidden="true">{section.label}</p>
      <ul aria-label={section.label}>
        {#each shown as place (place.href)}
          <li>
            <a href={place.href} aria-current={place.href === first ? 'page' : undefined}>
              <Icon name={place.icon} />{place.label}
            </a>
          </li>
        {/each}
      </ul>
    {/if}
  {/each}
</nav>

<style>
  p {
    padding: 8px 10px 1px;
    font-size: 0.625rem;
    font-weight: 600;
    letter-spacing: 0.06em;
    text-transform: uppercase;
  }

  ul {
    padding: 0;
    list-style: none;
  }

  a {
    display: flex;
    align-items: center;
    gap: 10px;
    min-height: 27px;
    padding: 0 10px;
    border-radius: var(--radius);
    color: var(--muted);
    font-weight: 500;
    text-decoration: none;
  }

  a:hover {
    color: var(--text);
  }

  a[aria-current] {
    background: var(--raised);
    color: var(--text);
  }

  a[aria-current] :global(svg) {
    color: var(--accent);
  }

  @media (max-width: 760px) {
    a {
      min-height: 40px;
    }
  }
</style>
