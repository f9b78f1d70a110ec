<span class="logo"><img src="/favicon.svg" alt="" width="22" height="22" />Umbel</span>

<style>
  .logo {
    display: inline-flex;
    align-items: center;
    gap: 8px;
    color: var(--text);
    font-size: 1rem;
    font-weight: 650;
    letter-spacing: -0.02em;
  }
</style>
