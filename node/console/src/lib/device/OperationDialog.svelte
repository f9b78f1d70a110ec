<!-- @component Confirms an operation on one or more devices, runs it, and reports the devices that it did not change. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { count, plural } from '../format';
  import { load } from '../load.svelte';
  import { toast } from '../toast.svelte';
  import { confirmation } from '../dry-run';
  import { Dialog, Field } from '../ui';
  import { Batch } from './batch.svelte';
  import BatchReport from './BatchReport.svelte';
  import EditFields from './EditFields.svelte';
  import { EDITS, toPatch, type EditInput } from './edits';
  import { EDIT, type Operation } from './operations';
  import type { DevicePermissions } from './permissions';
  import ValueInput from './ValueInput.svelte';

  interface Props {
    operation: Operation;
    ids: string[];
    permissions: DevicePermissions;
    /** The initial text of the group input. */
    group?: string;
    /** Receives the devices that need no retry. */
    ondone: (finished: string[]) => void;
    onclose: () => void;
  }

  let { operation, ids, permissions, group: initialGroup = '', ondone, onclose }: Props = $props();

  const NAMED_MAX = 10;
  // What the user confirms must not change while the dialog is open.
  const {
    label,
    title,
    done,
    effect,
    isIrreversible,
    needsGroup,
    checkGroup,
    run,
    permission,
    options = [],
  } = untrack(() => operation);
  const targets = untrack(() => permissions.devices(...permission));
  const forbidden = untrack(() => ids.length - targets.length);
  const offered = options.filter((option) => {
    const allowed = new Set(permissions.devices(...option.permission));
    return targets.every((id) => allowed.has(id)) && (option.isAllowed?.() ?? true);
  });
  const only = targets.length === 1 ? targets[0] : undefined;
  const subject = only ?? plural(targets.length, 'device');
  const confirm = confirmation(targets.length) ?? (isIrreversible ? only : undefined);

  let checked = $state<string[]>([]);
  const toggle = (name: string, isOn: boolean) =>
    (checked = isOn ? [...checked, name] : checked.filter((other) => other !== name));
  let edit = $state<EditInput>({ key: 'tag', values: [] });
  let group = $state(untrack(() => initialGroup));
  let batch = $state.raw<Batch>();
  const patch = $derived(toPatch(EDITS, edit));
  const groupError = load(async (signal) => (group.trim() ? await checkGroup?.(group.trim(), signal) : undefined));
  const isGroupReady = $derived(group.trim() !== '' && !groupError.loading && !groupError.value);

  async function submit() {
    const input = { options: checked, patch, group: group.trim() };
    if (only) {
      toast((await run(only, input)) ?? `${done} ${only}`);
      return ondone(targets);
    }
    batch = new Batch(targets);
    await batch.run((id) => run(id, input));
    const unfinished = new Set(batch.exceptions.filter(({ result }) => result !== 'skipped').map(({ id }) => id));
    ondone(targets.filter((id) => !unfinished.has(id)));
    if (batch.exceptions.length > 0) return false;
    toast(`${done} ${subject}`);
  }
</script>

<Dialog
  title="{title ?? label} {subject}"
  submit={batch ? undefined : operation === EDIT ? 'Apply' : label}
  danger={isIrreversible}
  disabled={(operation === EDIT && !patch) || (needsGroup && !isGroupReady)}
  confirm={batch ? undefined : confirm}
  changed={batch?.isRunning}
  discard={batch && 'Stop and discard the report? Completed changes are kept.'}
  onsubmit={submit}
  {onclose}
>
  {#if batch}
    <BatchReport {batch} {done} />
  {:else}
    {#if operation === EDIT}<EditFields edits={EDITS} bind:input={edit} />{/if}
    {#if needsGroup}<Field label="Group" error={groupError.value}>
        <ValueInput field="groups" bind:value={group} />
      </Field>{/if}
    <p>{effect}</p>
    {#if offered.length > 0}
      <div>
        {#each offered as option (option.name)}
          <label class="row">
            <input
              type="checkbox"
              bind:checked={() => checked.includes(option.name), (isOn) => toggle(option.name, isOn)}
            />
            {option.label}
          </label>
        {/each}
      </div>
    {/if}
    {#if !only}
      {const more = targets.length > NAMED_MAX ? ` and ${count(targets.length - NAMED_MAX)} more` : ''}
      <p class="notice info">
        This affects <strong>{subject}</strong>: {targets.slice(0, NAMED_MAX).join(', ')}{more}.
      </p>
    {/if}
    {#if forbidden > 0}
      <p class="notice warn">
        This leaves out {plural(forbidden, 'selected device')} for which you have no permission.
      </p>
    {/if}
  {/if}
</Dialog>
