<script lang="ts">
  import type { HTMLButtonAttributes } from 'svelte/elements';
  import Icon from './Icon.svelte';
  import type { IconName } from './icons';

  interface Props extends HTMLButtonAttributes {
    variant?: 'plain' | 'primary' | 'danger' | 'quiet';
    small?: boolean;
    /** Marks the button as busy. Unlike `disabled`, this keeps the focus. */
    pending?: boolean;
    icon?: IconName;
    /** Renders a link instead of a button. */
    href?: string;
  }

  let { variant = 'plain', small = false, pending = false, icon, href, children, ...rest }: Props = $props();
  const classes = $derived(['button', variant, { small, pending, square: !children }]);
</script>

{#snippet content()}
  {#if icon}<Icon name={icon} />{/if}{@render children?.()}
{/snippet}

{#if href}
  <a class={classes} {href} title={rest.title} aria-label={rest['aria-label']}>{@render content()}</a>
{:else}
  <button type="button" {...rest} class={classes} aria-busy={pending}>{@render content()}</button>
{/if}

<style>
  .button {
    display: inline-flex;
    flex: none;
    align-items: center;
    justify-content: center;
    gap: 6px;
    min-height: 30px;
    padding: 0 11px;
    border: 1px solid color-mix(in srgb, var(--border-strong) 45%, var(--border));
    border-radius: var(--radius);
    background: var(--surface);
    color: var(--text);
    font-weight: 500;
    text-decoration: none;
    white-space: nowrap;
    cursor: pointer;
  }

  .button:hover,
  .button[aria-pressed='true'] {
    background: var(--raised);
    color: var(--text);
  }

  .button.primary {
    border-color: transparent;
    background: var(--accent);
    color: var(--on-accent);
  }

  .button.primary:hover {
    background: color-mix(in srgb, var(--accent) 88%, var(--text));
  }

  .button.danger {
    border-color: color-mix(in srgb, var(--bad) 45%, var(--border));
    color: var(--bad);
  }

  .button.danger:hover {
    background: var(--bad-soft);
  }

  .quiet {
    border-color: transparent;
    background: none;
    color: var(--muted);
  }

  .small {
    min-height: 26px;
    padding: 0 8px;
    font-size: 0.75rem;
  }

  .square {
    width: 30px;
    padding: 0;
  }

  .square.small {
    width: 26px;
  }

  .button:disabled {
    opacity: 0.5;
    cursor: not-allowed;
  }

  .pending {
    animation: pulse 0.7s infinite alternate;
    cursor: progress;
  }

  @keyframes pulse {
    to {
      opacity: 0.55;
    }
  }
</style>
