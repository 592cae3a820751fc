// Follows a change of the ClusterConfig, as `kontiki upgrade status` does.

import { patch, type KubeObject } from "../api";
import { LastChange } from "../Changes";
import { ConfirmButton, useTask } from "../forms";
import { condition } from "../objects";
import { Cut, Problem, Prose, sentence, State, Table, toneOf, type Tone } from "../parts";
import { may, objectHref } from "../resources";
import { href } from "../router";
import { CONFIG_PATH, useMachines } from "./common";

const ROWS_MAX = 20;
const RETRY_ANNOTATION = "kontiki.dev/retry";
const STATES: Record<string, [string, Tone]> = {
  UpToDate: ["Up to date", "good"],
  Progressing: ["In progress", "warn"],
  Paused: ["Paused", "warn"],
  Blocked: ["Blocked", "bad"],
  RollingBack: ["Failed, rolling back", "bad"],
  RolledBack: ["Failed and rolled back", "bad"],
  MachinesBehind: ["Some machines are behind", "warn"],
};

/** The condition `UpToDate`, unless it is about an earlier spec. */
export function rolloutState(config: KubeObject): { reason: string; message: string } {
  const { reason = "", message = "" } = condition(config, "UpToDate") ?? {};
  const isCurrent = reason && config.status.observedGeneration >= config.metadata.generation!;
  return isCurrent ? { reason, message } : { reason: "Progressing", message: "waiting for the leader" };
}

/** Changes the spec, ends a pause, and tries again what was undone. */
export function request(spec: object) {
  const annotations = { [RETRY_ANNOTATION]: new Date().toISOString() };
  return patch(CONFIG_PATH, { metadata: { annotations }, spec: { ...spec, rollout: { paused: null } } });
}

/** `isBrief` leaves the machines out while none of them changes. */
export function Rollout({ config, isBrief }: { config: KubeObject; isBrief?: boolean }) {
  const { reason, message } = rolloutState(config);
  const [title, tone] = STATES[reason] ?? [reason, "warn"];
  const { version, targetVersion } = config.status;
  const machines = useMachines().items;
  const task = useTask();
  const isDone = (machine: KubeObject) =>
    condition(machine, "UpToDate")?.status === "True" && (!targetVersion || machine.status.observed?.version === targetVersion);
  const shown =
    machines.length > ROWS_MAX ? [...machines].sort((a, b) => Number(isDone(a)) - Number(isDone(b))).slice(0, ROWS_MAX) : machines;
  const rows = shown.map((machine) => {
    const state = condition(machine, "UpToDate");
    return [
      <a href={objectHref("machines.kontiki.dev", machine.metadata)}>{machine.metadata.name}</a>,
      machine.status?.observed?.role,
      machine.status?.observed?.version,
      state && <State tone={toneOf(state.reason!)}>{state.reason}</State>,
      <span class="message">{state?.message}</span>,
    ];
  });
  const isPaused = config.spec.rollout?.paused;
  const isMoving = ["Progressing", "Paused", "RollingBack"].includes(reason);
  return (
    <section class={`health wide ${tone}`} aria-label="Rollout">
      <div class="title">
        <h2>{targetVersion ? `${title}: ${version} to ${targetVersion}` : title}</h2>
        <div class="buttons" hidden={!may("patch", "clusterconfigs.kontiki.dev")}>
          {reason === "Progressing" && !isPaused && (
            <button onClick={() => task.start(() => patch(CONFIG_PATH, { spec: { rollout: { paused: true } } }))}>Pause</button>
          )}
          {isPaused && <button onClick={() => task.start(() => request({}))}>Resume</button>}
          {!isPaused && /Blocked|RolledBack/.test(reason) && (
            <ConfirmButton title="Try the change again?" button="Try again" run={() => request({})}>
              <p>The machines get the same release and settings again, one after the other.</p>
            </ConfirmButton>
          )}
        </div>
      </div>
      <p role="status">
        <Prose text={sentence(message)} />
      </p>
      <Problem text={task.error} />
      {tone === "bad" && <LastChange kind="clusterconfigs.kontiki.dev" name={config.metadata.name} />}
      {isMoving && <progress aria-label="Machines that have changed" value={machines.filter(isDone).length} max={machines.length} />}
      {!(isBrief && reason === "UpToDate") && (
        <>
          <Table titles={["Machine", "Role", "Version", "State", "Details"]} rows={rows} empty="" />
          <Cut shown={rows.length} total={machines.length} all={href({ path: ["machines.kontiki.dev"] })} />
        </>
      )}
    </section>
  );
}
