// Plans, starts, rolls back and finalizes an upgrade, as `kontiki upgrade` does. The leader does the work.

import { useState } from "preact/hooks";
import { call, patch, type KubeObject } from "../api";
import { ConfirmButton, Field, useTask } from "../forms";
import { usePoll } from "../live";
import { Badge, Card, counted, Problem, Prose, sentence, Table } from "../parts";
import { ADMINISTER, CHANGE_CONFIG, CONFIG_PATH, Needs, READ_CONFIG, useConfig } from "./common";
import { TaskLink } from "./pages";
import { request, Rollout, rolloutState } from "./Rollout";

interface Plan {
  version: string;
  checks: { name: string; result: { Ok?: string; Err?: string } }[];
  steps: string[];
}

const obstacles = (plan: Plan) => plan.checks.flatMap(({ result }) => result.Err ?? []);
const planOf = async (version: string): Promise<Plan> => ({
  ...(await call<Plan>(`/kontiki/v1/upgrade-plan/${encodeURIComponent(version)}`)),
  version,
});

/** The checks run again, as the plan on the page may be old. */
async function start(version: string, seen: KubeObject) {
  const found = obstacles(await planOf(version));
  if (found.length) throw new Error(`Nothing was changed: ${found.join("; ")}`);
  const { spec, status } = await call(CONFIG_PATH);
  if (spec.version !== seen.spec.version || status.targetVersion)
    throw new Error("Nothing was changed: another upgrade was started meanwhile.");
  await request({ version });
}

function PlanView({ plan, config }: { plan: Plan; config: KubeObject }) {
  const { version, finalizedVersion } = config.status;
  const rows = plan.checks.map(({ name, result }) => [
    name,
    <Badge tone={result.Err ? "bad" : "good"}>{result.Err ? "Blocks" : "Passed"}</Badge>,
    <span class="message">
      <Prose text={sentence(result.Err ?? result.Ok)} />
    </span>,
  ]);
  const isBlocked = obstacles(plan).length > 0;
  return (
    <Card wide title={`Plan for ${plan.version}`}>
      <Table titles={["Check", "Result", "Details"]} rows={rows} />
      {isBlocked && <Problem text="The upgrade cannot start. Resolve what blocks it, and check again." />}
      {!isBlocked && !plan.steps.length && <p>All machines run this version already.</p>}
      {!isBlocked && plan.steps.length > 0 && (
        <>
          <ol aria-label="Steps">
            {plan.steps.map((step) => (
              <li>{step}</li>
            ))}
          </ol>
          <ConfirmButton
            title={`Upgrade from ${version} to ${plan.version}?`}
            button="Start the upgrade"
            isPrimary
            run={() => start(plan.version, config)}
          >
            <p>
              The leader takes a snapshot, and then changes {counted(plan.steps.length, "machine")}, masters first. If one fails, all return
              to {version}.
            </p>
            <p>With fewer than three masters, the API is unavailable while a master restarts. You can close this page meanwhile.</p>
            {finalizedVersion !== version && (
              <p>
                This finalizes {version}: you can no longer roll back to {finalizedVersion}.
              </p>
            )}
          </ConfirmButton>
        </>
      )}
    </Card>
  );
}

function Planner({ config }: { config: KubeObject }) {
  const task = useTask();
  const [plan, setPlan] = useState<Plan>();
  const [version, setVersion] = useState<string>();
  const images = usePoll<{ image: { name: string } }[]>("/kontiki/v1/images", 10000).data ?? [];
  const pushed = [...new Set(images.flatMap(({ image }) => image.name.match(/^kontiki\.dev\/release\/[^:]+:(.*)/)?.[1] ?? []))]
    .filter((found) => ![config.status.version, config.status.finalizedVersion].includes(found))
    .sort(new Intl.Collator("en", { numeric: true }).compare);
  const { releaseURL } = config.spec;
  const check = async (values: Record<string, string>) => {
    setPlan(undefined);
    setPlan(await planOf(values.version.replace(/^v/, "")));
  };
  return (
    <>
      <Card wide title="Plan an upgrade">
        <p>
          {pushed.length ? `Available: ${pushed.join(", ")}. ` : "The masters have no other release. "}
          {releaseURL ? (
            `Others are downloaded from ${releaseURL}.`
          ) : (
            <>
              Add a release with <code>kontiki upgrade push DIR</code>, or{" "}
              <TaskLink to="settings" text="set a download URL" query={{ q: "releaseURL" }} />.
            </>
          )}
        </p>
        <form class="inline" onSubmit={task.onSubmit(check)}>
          <Field label="Version">
            <input
              name="version"
              required
              pattern="v?\d+\.\d+\.\d+(-[\w.\-]+)?"
              placeholder="0.2.0"
              value={version ?? pushed.at(-1) ?? ""}
              onInput={(event) => setVersion(event.currentTarget.value)}
            />
          </Field>
          <button class="primary" disabled={task.isBusy}>
            Check
          </button>
          <span class="quiet">This changes nothing.</span>
        </form>
        <Problem text={task.error} />
      </Card>
      {plan && <PlanView plan={plan} config={config} />}
    </>
  );
}

function Controls({ config }: { config: KubeObject }) {
  const { version, finalizedVersion, targetVersion } = config.status;
  const asked = config.spec.version ?? version;
  const isSettled = asked === version && !targetVersion;
  const isQuiet = /UpToDate|MachinesBehind/.test(rolloutState(config).reason);
  return (
    <>
      {asked !== version && (
        <Card wide title={`${asked} is requested`}>
          <ConfirmButton title={`Stay at ${version}?`} button={`Return to ${version}`} run={() => request({ version })}>
            <p>
              The change to {asked} is cancelled. Machines that have it return to {version}, one after the other. No write is lost.
            </p>
          </ConfirmButton>
        </Card>
      )}
      {isSettled && finalizedVersion !== version && (
        <Card wide title={`You can still roll back to ${finalizedVersion}`}>
          <p>Finalize once you have verified the upgrade. {version} can then use its new formats and fields.</p>
          <div class="title">
            <ConfirmButton
              title={`Roll back to ${finalizedVersion}?`}
              button="Roll back"
              run={() => request({ version: finalizedVersion })}
            >
              <p>All machines return to {finalizedVersion}, one after the other and workers first. No write is lost.</p>
            </ConfirmButton>
            {isQuiet && (
              <ConfirmButton
                title={`Finalize ${version}?`}
                button="Finalize"
                isDanger
                run={() => patch(CONFIG_PATH, { spec: { finalizedVersion: version } })}
              >
                <p>
                  This cannot be undone. The only way back to {finalizedVersion} is then to restore a snapshot, which loses all later
                  writes.
                </p>
              </ConfirmButton>
            )}
          </div>
        </Card>
      )}
      {!targetVersion && (isSettled || /Blocked|RolledBack/.test(rolloutState(config).reason)) && <Planner key={version} config={config} />}
    </>
  );
}

export default function Upgrade() {
  const config = useConfig();
  return (
    <Needs to="see the version of the cluster" all={[READ_CONFIG]}>
      {config && (
        <div class="cards">
          <Rollout config={config} />
          <Needs to="upgrade the cluster" all={[ADMINISTER, CHANGE_CONFIG]}>
            <Controls config={config} />
          </Needs>
        </div>
      )}
    </Needs>
  );
}
