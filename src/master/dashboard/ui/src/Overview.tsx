// The first page: whether the cluster is healthy, and if not, what to do. It has only the parts
// that the user may read.

import type { Condition, KubeObject } from "./api";
import { readiness } from "./cells";
import { Chart } from "./Chart";
import { TaskLink } from "./cluster/pages";
import { useList, usePoll } from "./live";
import { condition } from "./objects";
import { age, Badge, Card, Cut, Events, Prose, sentence, Table, toneOf } from "./parts";
import { byId, listPath, may, objectHref, ROLLED_OUT } from "./resources";
import { href, namespace } from "./router";
import { isOffline, isStale } from "./session";
import { quantity } from "./usage";

const ROWS_MAX = 10;
const WARNINGS = "type=Warning";
const GIB = 2 ** 30;
const EXPIRY_WARNING_MS = 30 * 86400 * 1000;
/** What to do about a condition of the ClusterConfig that is false, by its reason. */
const REMEDIES: Record<string, string> = {
  Unhealthy: "`kontiki doctor` checks all machines.",
  ChecksFailed: "`kontiki doctor` checks all machines.",
  MastersDown: "Bring the others back before you restart one.",
  Blocked: "Remove the obstacle, or take the change back.",
  Ignored: "Remove these flags from the machines.",
};
/** The pages on which the other reasons are resolved. */
const TASK_LINKS: Record<string, { to: string; text: string; query?: Record<string, string> }> = {
  TooFewMasters: { to: "add-machine", text: "Add a master", query: { role: "master" } },
  Failing: { to: "settings", text: "Check the backup settings", query: { q: "backups" } },
  Outdated: { to: "backups", text: "Take a backup" },
  Blocked: { to: "upgrade", text: "Show the change" },
  RolledBack: { to: "upgrade", text: "Show the change" },
  Paused: { to: "upgrade", text: "Resume it" },
};
const MACHINES = "machines.kontiki.dev";
/** These reasons describe a choice or a passing state. */
const HARMLESS = ["TooFewMasters", "NoSnapshotYet", "Disabled", "Progressing", "Installing"];

interface Members {
  members: { name: string; address: string; role: string; leader: boolean; lagEntries: number | null; healthy: boolean }[];
  hasQuorum?: boolean;
  problems: string[];
}

/** The cards of pods and Events follow the selected namespace. */
const inNamespace = (title: string) => (namespace() ? `${title} in ${namespace()}` : title);

interface HealthProps {
  config: KubeObject;
  machines: KubeObject[];
  problems: string[];
  isCurrent: boolean;
}

function Health({ config, machines, problems, isCurrent }: HealthProps) {
  const open: Condition[] = (config.status?.conditions ?? []).filter((c: Condition) => isCurrent && c.status !== "True");
  const leaving = machines.filter((m) => isCurrent && m.metadata.deletionTimestamp);
  const isHealthy = isCurrent && !problems.length && condition(config, "Healthy")?.status === "True";
  const isUnknown = isCurrent && !problems.length && condition(config, "Healthy")?.status === "Unknown";
  const needsAttention = leaving.length > 0 || open.some((c) => !HARMLESS.includes(c.reason!));
  const tone = !isHealthy && !isUnknown ? "bad" : needsAttention ? "warn" : "good";
  const titles = { bad: "The cluster is not healthy", warn: "The cluster needs attention", good: "The cluster is healthy" };
  return (
    <section class={`health ${tone}`} aria-live="polite">
      <h1>{isCurrent ? titles[tone] : "This master does not know the state of the cluster"}</h1>
      <ul>
        {isHealthy && (
          <li>
            Kontiki {config.status.version}: {condition(config, "Healthy")!.message}.
          </li>
        )}
        {problems
          .filter((text) => !open.some((c) => c.message?.includes(text)))
          .map((text) => (
            <li>
              <Prose text={sentence(text)} />
            </li>
          ))}
        {open
          .filter((c) => c.reason !== "NoSnapshotYet")
          .map((c) => (
            <li>
              <Prose text={`${sentence(c.message)} ${REMEDIES[c.reason!] ?? ""}`} />
              {c.reason! in TASK_LINKS && <TaskLink {...TASK_LINKS[c.reason!]} />}
            </li>
          ))}
        {leaving.map((m) => (
          <li>
            <a href={objectHref(MACHINES, m.metadata)}>{m.metadata.name}</a> is being removed.{" "}
            <Prose text={sentence(condition(m, "UpToDate")?.message)} />
          </li>
        ))}
      </ul>
    </section>
  );
}

function Rollout({ config, machines }: { config: KubeObject; machines: KubeObject[] }) {
  const state = condition(config, "UpToDate");
  const { version, targetVersion, ca } = config.status ?? {};
  if (!["Progressing", "Paused", "RollingBack"].includes(state?.reason ?? "")) return null;
  const done = machines.filter((m) => condition(m, "UpToDate")?.status === "True").length;
  return (
    <Card
      wide
      action={<TaskLink to="upgrade" text="Follow it" />}
      title={targetVersion ? `Upgrade from ${version} to ${targetVersion}` : ca?.isRotating ? "Rotation of the CA" : "Change of settings"}
    >
      <progress aria-label="Machines that have changed" value={done} max={machines.length} />
      <p>
        {done} of {machines.length} machines: {state!.message}
      </p>
    </Card>
  );
}

function Masters({ members, hasQuorum = true }: Members) {
  const elections = useList(listPath("events", "default"), { fieldSelector: "reason=LeaderElected" }).items;
  const last = elections
    .map((event) => event.lastTimestamp)
    .sort()
    .at(-1);
  const rows = [...members]
    .sort((a, b) => a.name.localeCompare(b.name))
    .map((m) => [
      m.name,
      m.leader && hasQuorum ? <strong>leader</strong> : m.role,
      m.lagEntries ?? "–",
      // Without a quorum, this master cannot tell whether the others are down, or it is cut off.
      hasQuorum ? (
        <Badge tone={m.healthy ? "good" : "bad"}>{m.healthy ? "healthy" : "unhealthy"}</Badge>
      ) : (
        <Badge tone="warn">{m.healthy ? "no quorum" : "not reached"}</Badge>
      ),
    ]);
  return (
    <Card title="Control plane">
      <Table titles={["Master", "Role", "Lag", "Health"]} rows={rows} />
      <p class="quiet">Elections in the last hour: {elections.length ? `${elections.length}, the last ${age(last)} ago` : "none"}</p>
    </Card>
  );
}

function Machines({ machines, isCurrent }: { machines: KubeObject[]; isCurrent: boolean }) {
  const isReady = (m: KubeObject) => Number(condition(m, "Ready")?.status === "True");
  const rows = [...machines]
    .sort((a, b) => isReady(a) - isReady(b))
    .slice(0, ROWS_MAX)
    .map((m) => {
      const disk = Math.max(0, ...(m.status?.observed?.disks ?? []).map((d: { usedPercent: number }) => d.usedPercent));
      return [
        <a href={objectHref(MACHINES, m.metadata)}>{m.metadata.name}</a>,
        m.status?.observed?.version,
        `${disk} %`,
        isCurrent && !m.metadata.deletionTimestamp ? (
          <Badge tone={isReady(m) ? "good" : "bad"}>{condition(m, "Ready")?.reason}</Badge>
        ) : (
          <Badge tone="warn">{isCurrent ? "Removing" : "Unknown"}</Badge>
        ),
      ];
    });
  return (
    <Card title="Machines" action={<TaskLink to="add-machine" text="Add a machine" />}>
      <Table titles={["Name", "Version", "Disk", "State"]} rows={rows} />
      <Cut shown={rows.length} total={machines.length} all={href({ path: [MACHINES] })} />
    </Card>
  );
}

function Certificates({ config, machines }: { config: KubeObject; machines: KubeObject[] }) {
  const all = machines.flatMap((m) =>
    (m.status?.observed?.certificates ?? []).map((c: any) => [`${c.name} of ${m.metadata.name}`, c.notAfter]),
  );
  const first = all.sort((a, b) => a[1].localeCompare(b[1])).slice(0, 1);
  const rows = [[`CA ${config.status.ca.generation}`, config.status.ca.notAfter], ...first].map(([name, end]) => {
    const left = Date.parse(end) - Date.now();
    return [
      name,
      <Badge tone={left < 0 ? "bad" : left < EXPIRY_WARNING_MS ? "warn" : "good"}>{left < 0 ? "expired" : `in ${age(end)}`}</Badge>,
    ];
  });
  return (
    <Card title="Certificates">
      <Table titles={["Expiring next", "Expires"]} rows={rows} />
      {config.status.ca.phase === "Issuing" && (
        <p>
          <Prose text="The old CA is trusted until `kontiki certs rotate-ca --retire`." />
        </p>
      )}
    </Card>
  );
}

function Backups({ config }: { config: KubeObject }) {
  const state = condition(config, "BackedUp");
  return (
    <Card title="Backups" action={<TaskLink to="backups" text="Take a backup" />}>
      <p>
        <Badge tone={state?.status === "True" ? "good" : state?.reason === "Failing" ? "bad" : "warn"}>{state?.reason}</Badge>
      </p>
      <p class="message">{sentence(state?.message)}</p>
      <p class="quiet">To {config.spec.backups?.destination ?? "the disk of each master"}</p>
    </Card>
  );
}

function Usage() {
  const { data } = usePoll<{ samples: [number, number, number][] }>("api/usage", 30000);
  const nodes = useList(listPath("nodes")).items;
  const total = (name: string) => nodes.reduce((sum, node) => sum + quantity(node.status?.capacity?.[name]), 0);
  const samples = data?.samples ?? [];
  return (
    <>
      <Chart title="CPU" unit="cores" capacity={total("cpu")} points={samples.map(([age, cores]) => [age, cores])} />
      <Chart title="Memory" unit="GiB" capacity={total("memory") / GIB} points={samples.map(([age, , bytes]) => [age, bytes / GIB])} />
    </>
  );
}

/** The pods that are not ready. */
function TroubledPods() {
  const { items, isLoaded } = useList(listPath("pods", namespace()), { fieldSelector: "status.phase!=Succeeded" }, true);
  const troubled = items.filter(({ cells: [, ready] }) => !/^(\d+)\/\1$/.test(ready));
  const rows = troubled
    .slice(0, ROWS_MAX)
    .map(({ metadata, cells }) => [
      <a href={objectHref("pods", metadata)}>{metadata.name}</a>,
      metadata.namespace,
      <Badge tone={toneOf(cells[2]) === "bad" ? "bad" : "warn"}>{cells[2] === "Running" ? "Not ready" : cells[2]}</Badge>,
      age(metadata.creationTimestamp),
    ]);
  return (
    <Card
      wide
      title={inNamespace(isLoaded ? `${items.length - troubled.length} of ${items.length} pods are ready` : "Pods")}
      action={<a href={href({ path: ["pods"], query: { sort: "Ready" } })}>All pods</a>}
    >
      <Table titles={["Pod", "Namespace", "State", "Age"]} rows={rows} empty="" />
      <Cut shown={rows.length} total={troubled.length} />
    </Card>
  );
}

/** The workloads that lack replicas. Some have no pod at all, as when a quota refuses it. */
function TroubledWorkloads() {
  const rows = ROLLED_OUT.flatMap((id) => {
    const { items, columns } = useList(listPath(id, namespace()), {}, true);
    const cell = (row: KubeObject, name: string) => row.cells[columns.findIndex((column) => column.name === name)];
    return items
      .filter((row) => /warn|bad/.test(readiness(row, columns)))
      .map((row) => [
        <a href={objectHref(id, row.metadata)}>{row.metadata.name}</a>,
        row.metadata.namespace,
        byId(id)!.kind,
        <Badge tone={readiness(row, columns)}>{[cell(row, "Ready"), cell(row, "Desired") ?? []].flat().join("/")}</Badge>,
      ]);
  });
  return rows.length ? (
    <Card wide title={inNamespace(rows.length === 1 ? "1 workload is not ready" : `${rows.length} workloads are not ready`)}>
      <Table titles={["Workload", "Namespace", "Kind", "Ready"]} rows={rows.slice(0, ROWS_MAX)} />
      <Cut shown={ROWS_MAX} total={rows.length} />
    </Card>
  ) : null;
}

export function Overview() {
  const [config] = useList(listPath("clusterconfigs.kontiki.dev")).items;
  const machines = useList(listPath(MACHINES)).items;
  const members = usePoll<Members>(may("administer", "clusterconfigs.kontiki.dev") ? "/kontiki/v1/members" : null, 2000);
  const warnings = useList(listPath("events", namespace()), { fieldSelector: WARNINGS }).items;
  // Without a leader, the status of each object stays as it was.
  const isCurrent = !isStale.value && members.data?.hasQuorum !== false;
  const problems = members.error ? [`the masters cannot be listed: ${members.error.message}`] : (members.data?.problems ?? []);
  const isAllowed = may("list", "pods") || may("list", "clusterconfigs.kontiki.dev");
  return (
    <>
      {config?.status && !isOffline.value ? (
        <Health config={config} machines={machines} problems={problems} isCurrent={isCurrent} />
      ) : (
        <h1>{namespace() ? `Namespace ${namespace()}` : "Overview"}</h1>
      )}
      {!config &&
        problems.map((text) => (
          <p class="problem" role="alert">
            {sentence(text)}
          </p>
        ))}
      {!isAllowed && (
        <p>You do not have permission to list pods {namespace() ? "in this namespace" : "in all namespaces"}. Enter one of yours above.</p>
      )}
      <div class="cards">
        {isCurrent && config?.status && <Rollout config={config} machines={machines} />}
        {may("list", "nodes") && <Usage />}
        {isCurrent && <TroubledWorkloads />}
        {members.data && !isOffline.value && <Masters {...members.data} />}
        {machines.length > 0 && <Machines machines={machines} isCurrent={isCurrent} />}
        {config?.status && <Certificates config={config} machines={machines} />}
        {isCurrent && config?.status && <Backups config={config} />}
        {isCurrent && may("list", "pods") && <TroubledPods />}
        {may("list", "events") && (
          <Card wide title={inNamespace("Recent warnings")}>
            <Events events={warnings} count={ROWS_MAX} all={href({ path: ["events"], query: { fields: WARNINGS } })} withObject />
          </Card>
        )}
      </div>
    </>
  );
}
