// Scale, restart, cordon, drain and delete, for one object or for many. Each says what it affects
// first, and does what kubectl does.

import { useEffect, useState } from "preact/hooks";
import { ApiError, call, ignoring, patch, post, sleep, type KubeObject } from "./api";
import { Confirm, Field, type Confirmed } from "./forms";
import { announce } from "./Notices";
import { hasEnded, qualifiedName } from "./objects";
import { counted } from "./parts";
import { apiPath, byId, list, may, ROLLED_OUT, selectorText, WORKLOADS, type Resource } from "./resources";
import { guardWork } from "./router";

const DRAIN_INTERVAL_MS = 2000;
/** The annotations and the limits of a drain, as in `kontiki_reconcile::drain` and `kontiki_join::drain`. */
const DRAIN_REQUEST = "kontiki.dev/drain";
const DRAIN_STATUS = "kontiki.dev/drain-status";
const REPLACEMENT_WAIT_SECONDS = 300;
const ANSWER_SECONDS_MAX = 30;
const MACHINES = "machines.kontiki.dev";
/** The consequences are looked up for so many objects, and name so many others. */
const IMPACTS_MAX = 20;
const NAMES_MAX = 8;
/** What the deletion of a namespace counts. */
const CONTENTS = [...ROLLED_OUT, "cronjobs.batch", "pods", "services", "persistentvolumeclaims", "configmaps", "secrets"];

/** The objects of an action may be rows of a table, which have only their metadata. */
interface Action {
  title: string;
  effect: string;
  isDanger?: boolean;
  /** What else it affects. */
  impact?: (object: KubeObject) => Promise<string>;
  /** Each runs for all objects before the next one, or `run`, does for any. */
  preparations?: ((object: KubeObject) => Promise<unknown>)[];
  /** What the user should know afterwards, from the objects as `run` has returned them. */
  outcome?: (results: KubeObject[]) => string;
  run: (object: KubeObject, confirmed: Confirmed) => Promise<unknown>;
}

function names(objects: KubeObject[]): string {
  const more = objects.length - NAMES_MAX;
  return objects.slice(0, NAMES_MAX).map(qualifiedName).join(", ") + (more > 0 ? ` and ${more} more` : "");
}

const hasController = ({ metadata }: KubeObject) => !!metadata.ownerReferences?.some((o) => o.controller);

/** The pods that a drain evicts. */
async function evictable(node: string): Promise<KubeObject[]> {
  const staysOnNode = ({ metadata }: KubeObject) =>
    metadata.ownerReferences?.some((o) => o.kind === "DaemonSet") || metadata.annotations?.["kubernetes.io/config.mirror"];
  return (await list("pods", "", { fieldSelector: `spec.nodeName=${node}` })).filter((pod) => !staysOnNode(pod));
}

/** Throws if a node has pods that an eviction would lose. */
function refuseBarePods(pods: KubeObject[], state: string) {
  const bare = pods.filter((pod) => !hasController(pod) && !hasEnded(pod) && !pod.metadata.deletionTimestamp);
  if (bare.length) throw new Error(`${state} No controller would replace these pods, so delete them yourself: ${names(bare)}`);
}

async function podsOnNode({ metadata }: KubeObject, verb: string): Promise<string> {
  const pods = await evictable(metadata.name);
  return pods.length ? `${verb} ${counted(pods.length, "pod")}: ${names(pods)}` : "has no pods that would move";
}

/** A further sentence about the pods of a node that have local volumes, if there are any. */
async function podsThatWait(node: string): Promise<string> {
  const volumes = (await list("persistentvolumes").catch(ignoring(403))) ?? [];
  const claims = volumes.filter((v) => v.metadata.annotations?.["kontiki.dev/local-volume-node"] === node).map((v) => v.spec.claimRef);
  const isLocal = (pod: KubeObject, name?: string) => claims.some((c) => c && c.namespace === pod.metadata.namespace && c.name === name);
  const pods = (await evictable(node)).filter((pod) =>
    pod.spec.volumes?.some((v: any) => isLocal(pod, v.persistentVolumeClaim?.claimName)),
  );
  return pods.length ? `. These wait for their local volumes, unless you first run kontiki volume move --from ${node}: ${names(pods)}` : "";
}

/** Whether a pod waits for the leader's answer to the drain, or for its replacement. */
function isHeld(pod: KubeObject, node: KubeObject, elapsedSeconds: number): boolean {
  const status = node.metadata.annotations?.[DRAIN_STATUS];
  if (!status) return elapsedSeconds < ANSWER_SECONDS_MAX && !!pod.metadata.ownerReferences?.some((o) => o.kind === "ReplicaSet");
  const state = JSON.parse(status).pods[qualifiedName(pod)];
  const isReleased = !state || ["Replaced", "Overdue", "Unreplaceable"].includes(state);
  return !isReleased && elapsedSeconds < REPLACEMENT_WAIT_SECONDS + ANSWER_SECONDS_MAX;
}

async function drain(path: string, node: string, confirmed: Confirmed) {
  const request = (value: string | null) => patch(path, { metadata: { annotations: { [DRAIN_REQUEST]: value, [DRAIN_STATUS]: null } } });
  const release = guardWork(`The drain of ${node} would stop.`);
  const onCancel = () => announce(`The drain of ${node} was cancelled. The node stays cordoned, and evicted pods do not return.`);
  confirmed.signal.addEventListener("abort", onCancel);
  try {
    await request(JSON.stringify({ time: new Date(), waitSeconds: REPLACEMENT_WAIT_SECONDS }));
    await evictUntilEmpty(path, node, confirmed);
  } finally {
    confirmed.signal.removeEventListener("abort", onCancel);
    release();
    await request(null);
  }
  return call(path);
}

async function evictUntilEmpty(path: string, node: string, { report, signal }: Confirmed) {
  const start = Date.now();
  for (;;) {
    const current = await call(path, { signal });
    if (!current.spec.unschedulable) throw new Error("The node was uncordoned.");
    const left = await evictable(node);
    if (!left.length) return;
    const running = left.filter((pod) => !pod.metadata.deletionTimestamp);
    refuseBarePods(left, "The node is cordoned.");
    let obstacle = "";
    for (const pod of running) {
      signal.throwIfAborted();
      if (isHeld(pod, current, (Date.now() - start) / 1000)) {
        obstacle = `${qualifiedName(pod)} waits for its replacement.`;
        continue;
      }
      const { namespace, name } = pod.metadata;
      const eviction = { apiVersion: "policy/v1", kind: "Eviction", metadata: { namespace, name } };
      await post(`${apiPath(byId("pods")!, namespace, name)}/eviction`, eviction).catch((error) => {
        ignoring(404, 429)(error);
        if (error.code === 429) obstacle = `${qualifiedName(pod)}: ${error.message}`;
      });
    }
    report(`Pods left on ${node}: ${left.length}. ${obstacle}`);
    await sleep(DRAIN_INTERVAL_MS);
  }
}

/** The dialog has asked for the intent. After a refusal it must not stay on the Machine. */
async function removeMachine(path: string, uid: string, remove: () => Promise<unknown>) {
  const annotate = (value: string | null) => patch(path, { metadata: { uid, annotations: { "kontiki.dev/remove": value } } });
  await annotate("true");
  await remove().catch(async (error) => {
    if (error instanceof ApiError && error.code === 403) await annotate(null);
    throw error;
  });
}

/** The answer to a deletion is the object itself if it is still there. */
function heldDeletions(answers: KubeObject[]): string {
  const held = answers.filter(({ metadata }) => metadata?.deletionTimestamp && metadata.finalizers?.length);
  const finalizers = [...new Set(held.flatMap(({ metadata }) => metadata.finalizers!))].join(", ");
  return held.length ? `The deletion of ${names(held)} has begun, and waits for the finalizers ${finalizers}.` : "";
}

async function podCount(path: string): Promise<string> {
  const { metadata, spec } = await call(path);
  return `has ${counted((await list("pods", metadata.namespace, { labelSelector: selectorText(spec.selector) })).length, "pod")}`;
}

/** What is lost with an object. */
async function losses(id: string, path: string, object: KubeObject): Promise<string> {
  const count = async (path: string) => {
    const headers = { Accept: "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io" };
    return (await call(path, { headers })).items?.length ?? 0;
  };
  if (WORKLOADS.includes(id)) return podCount(path);
  if (id === MACHINES || id === "nodes") return podsOnNode(object, "loses");
  if (id === "pods") return hasController(object) ? "" : "has no controller, and will not be replaced";
  if (id === "namespaces") {
    const kinds = CONTENTS.map((id) => byId(id)!);
    const counts = await Promise.all(kinds.map((kind) => count(apiPath(kind, object.metadata.name))));
    const found = kinds.flatMap(({ kind }, index) => (counts[index] ? [counted(counts[index], kind)] : []));
    return found.length ? `contains ${found.join(", ")}` : "";
  }
  if (id === "customresourcedefinitions.apiextensions.k8s.io") {
    const defined = byId(object.metadata.name);
    return defined ? `deletes ${counted(await count(apiPath(defined)), "object")} of its kind` : "";
  }
  if (id === "persistentvolumeclaims") {
    const { volumeName } = (await call(path)).spec;
    if (!volumeName) return "";
    const volume = await call(apiPath(byId("persistentvolumes")!, "", volumeName)).catch(ignoring(403, 404));
    const policy = volume?.spec.persistentVolumeReclaimPolicy;
    return policy === "Retain" ? "its volume is kept" : `the data in its volume ${policy ? "is" : "may be"} deleted`;
  }
  return "";
}

function actionsFor(resource: Resource, objects: KubeObject[]): Action[] {
  const { id } = resource;
  const path = ({ metadata }: KubeObject) => apiPath(resource, metadata.namespace, metadata.name);
  const mayPatch = (...ids: string[]) => ids.includes(id) && may("patch", id);
  const cordon = (unschedulable: boolean) => (node: KubeObject) => patch(path(node), { spec: { unschedulable } });
  const pods = WORKLOADS.includes(id) ? (object: KubeObject) => podCount(path(object)) : undefined;
  const all: (Action | false)[] = [
    resource.subresources.includes("scale") &&
      may("patch", id, "scale") && {
        title: "Scale",
        effect: "An autoscaler or a GitOps tool may change the number again.",
        impact: pods,
        run: (object, { values }) => patch(`${path(object)}/scale`, { spec: { replicas: Number(values.replicas) } }),
      },
    mayPatch(...ROLLED_OUT) && {
      title: "Restart",
      effect: "The pods are replaced, as in a rollout.",
      impact: pods,
      run: async (object) => {
        if ((await call(path(object))).spec.paused) throw new Error("Its rollout is paused. Resume it first, with kubectl rollout resume.");
        return patch(path(object), {
          spec: { template: { metadata: { annotations: { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() } } } },
        });
      },
    },
    mayPatch("nodes") &&
      objects.some((node) => !node.spec?.unschedulable) && {
        title: "Cordon",
        effect: "A cordoned node gets no new pods; its present ones stay.",
        run: cordon(true),
      },
    mayPatch("nodes") &&
      objects.some((node) => !node.spec || node.spec.unschedulable) && {
        title: "Uncordon",
        effect: "The scheduler can place pods there again.",
        run: cordon(false),
      },
    mayPatch("nodes") && {
      title: "Drain",
      effect:
        "A drain cordons the node, and evicts its pods as their budgets allow. The only pod of a Deployment is replaced first. The pods' emptyDir volumes are lost.",
      isDanger: true,
      impact: async (node) => (await podsOnNode(node, "evicts")) + (await podsThatWait(node.metadata.name)),
      // All are cordoned first, or pods would move to a node that is drained next.
      preparations: [async (node) => refuseBarePods(await evictable(node.metadata.name), "No node was cordoned."), cordon(true)],
      outcome: (nodes) => `Drained, and cordoned until you choose Uncordon: ${names(nodes)}.`,
      run: (node, confirmed) => drain(path(node), node.metadata.name, confirmed),
    },
    resource.verbs.includes("delete") &&
      may("delete", id) &&
      // Each removal changes the quorum and the capacity on which the next one depends.
      (id !== MACHINES || objects.length === 1) && {
        title: "Delete",
        effect:
          id === MACHINES
            ? "Its local volumes move to other nodes. Then the machine is drained, leaves the cluster and is revoked. Pods without a controller are lost. A master no longer counts for the quorum."
            : "This cannot be undone. What an object owns or contains is deleted with it.",
        isDanger: true,
        impact: (object) => losses(id, path(object), object),
        outcome: heldDeletions,
        run: (object) => {
          const { uid } = object.metadata;
          const body = { propagationPolicy: "Background", preconditions: { uid } };
          const remove = () => call(path(object), { method: "DELETE", body }).catch(ignoring(404));
          return id === MACHINES ? removeMachine(path(object), uid, remove) : remove();
        },
      },
  ];
  return all.filter((action) => action !== false);
}

interface DialogProps {
  action: Action;
  resource: Resource;
  objects: KubeObject[];
  onDone: () => void;
  onClose: () => void;
}

function ActionDialog({ action, resource, objects, onDone, onClose }: DialogProps) {
  const [impacts, setImpacts] = useState<string[]>();
  /** A second try leaves out what has succeeded. */
  const [done] = useState(new Map<KubeObject, unknown>());
  useEffect(() => {
    const impact = (object: KubeObject) => action.impact?.(object).catch((error) => `what it affects is not known: ${error.message}`) ?? "";
    Promise.all(objects.slice(0, IMPACTS_MAX).map(impact)).then(setImpacts);
  }, []);
  const run = async (confirmed: Confirmed) => {
    const [left, failures] = [objects.filter((object) => !done.has(object)), [] as string[]];
    for (const prepare of action.preparations ?? []) for (const object of left) await prepare(object);
    for (const object of left) {
      confirmed.signal.throwIfAborted();
      if (objects.length > 1) confirmed.report(`${done.size} of ${objects.length} done…`);
      await action.run(object, confirmed).then(
        (result) => done.set(object, result),
        (error) => failures.push(objects.length > 1 ? `${qualifiedName(object)}: ${error.message}` : error.message),
      );
    }
    if (!failures.length) onDone();
    const results = [...done.values()].filter(Boolean) as KubeObject[];
    const outcome = results.length > 0 && action.outcome?.(results);
    if (outcome) announce(outcome);
    if (!failures.length) return;
    const summary = objects.length > 1 ? [`${failures.length} of ${objects.length} failed.`] : [];
    const more = failures.length > NAMES_MAX ? [`And ${failures.length - NAMES_MAX} more.`] : [];
    throw new Error([...summary, ...failures.slice(0, NAMES_MAX), ...more].join("\n"));
  };
  const [{ metadata, spec }] = objects;
  const target =
    objects.length > 1
      ? `${objects.length} ${resource.plural}`
      : `${resource.kind} ${metadata.name}${metadata.namespace ? ` in ${metadata.namespace}` : ""}`;
  return (
    <Confirm
      title={`${action.title} ${target}?`}
      button={action.title}
      isDanger={action.isDanger}
      isWaiting={!impacts}
      {...{ run, onClose }}
    >
      {action.title === "Scale" && (
        <Field label="Replicas">
          <input name="replicas" type="number" min={0} required defaultValue={spec?.replicas} />
        </Field>
      )}
      <p>{action.effect}</p>
      {(objects.length > 1 || impacts?.[0]) && (
        <ul class="affected" tabIndex={0} aria-label="Affected objects">
          {objects.map((object, index) => (
            <li>
              <strong>{qualifiedName(object)}</strong> {impacts?.[index]}
            </li>
          ))}
        </ul>
      )}
      {action.impact && objects.length > IMPACTS_MAX && <small>Details are shown for the first {IMPACTS_MAX}.</small>}
    </Confirm>
  );
}

export const hasActions = (resource: Resource) => actionsFor(resource, [{ metadata: { name: "", uid: "" } }]).length > 0;

export function Actions({ resource, objects, onDone }: { resource: Resource; objects: KubeObject[]; onDone: (action: string) => void }) {
  // The dialog keeps the objects that it has shown, while their list changes.
  const [asked, setAsked] = useState<{ action: Action; objects: KubeObject[] }>();
  return (
    <div class="buttons">
      {objects.length > 0 &&
        actionsFor(resource, objects).map((action) => <button onClick={() => setAsked({ action, objects })}>{action.title}</button>)}
      {asked && (
        <ActionDialog
          key="dialog"
          {...asked}
          resource={resource}
          onDone={() => onDone(asked.action.title)}
          onClose={() => setAsked(undefined)}
        />
      )}
    </div>
  );
}
