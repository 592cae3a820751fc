// Scale, restart, roll back, cordon, drain and delete. Each asks first, and does what kubectl does.

import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, call, patch, sleep, withQuery, type KubeObject } from "./api";
import { Dialog, Problem } from "./parts";
import { apiPath, byId, may, selectorText, type Resource } from "./resources";
import { navigate } from "./router";

const REVISION = "deployment.kubernetes.io/revision";
const DRAIN_INTERVAL_MS = 2000;

interface Run {
  replicas: number;
  report: (progress: string) => void;
  /** Set when the dialog is closed. */
  signal: AbortSignal;
}

interface Action {
  title: string;
  effect: string;
  run: (run: Run) => Promise<unknown>;
}

async function rollBack(path: string, deployment: KubeObject) {
  const { metadata, spec } = deployment;
  const sets: KubeObject[] = (
    await call(withQuery(apiPath(byId("replicasets.apps")!, metadata.namespace), { labelSelector: selectorText(spec.selector) }))
  ).items;
  const revision = (set: KubeObject) => Number(set.metadata.annotations?.[REVISION]);
  const [, previous] = sets
    .filter((set) => set.metadata.ownerReferences?.some((o) => o.uid === metadata.uid))
    .sort((a, b) => revision(b) - revision(a));
  if (spec.paused) throw new Error("Its rollout is paused.");
  if (!previous) throw new Error("It has no earlier revision.");
  delete previous.spec.template.metadata.labels["pod-template-hash"];
  await patch(path, [{ op: "replace", path: "/spec/template", value: previous.spec.template }], "json");
}

async function drain(path: string, node: string, { report, signal }: Run) {
  const pods = byId("pods")!;
  const staysOnNode = ({ metadata }: KubeObject) =>
    metadata.ownerReferences?.some((o) => o.kind === "DaemonSet") || metadata.annotations?.["kubernetes.io/config.mirror"];
  await patch(path, { spec: { unschedulable: true } });
  for (;;) {
    if (!(await call(path, { signal })).spec.unschedulable) throw new Error("The node was uncordoned.");
    const all: KubeObject[] = (await call(withQuery(apiPath(pods), { fieldSelector: `spec.nodeName=${node}` }), { signal })).items;
    const left = all.filter((pod) => !staysOnNode(pod));
    if (!left.length) return;
    const unmanaged = left.filter(
      (pod) =>
        !pod.metadata.ownerReferences?.some((o) => o.controller) &&
        !pod.metadata.deletionTimestamp &&
        !/Succeeded|Failed/.test(pod.status.phase),
    );
    if (unmanaged.length) {
      throw new Error(
        `The node is cordoned. No controller would replace these pods, so delete them yourself: ${unmanaged.map((p) => `${p.metadata.namespace}/${p.metadata.name}`).join(", ")}`,
      );
    }
    let obstacle = "";
    for (const {
      metadata: { namespace, name },
    } of left.filter((pod) => !pod.metadata.deletionTimestamp)) {
      const body = { apiVersion: "policy/v1", kind: "Eviction", metadata: { namespace, name } };
      await call(`${apiPath(pods, namespace, name)}/eviction`, { method: "POST", body, signal }).catch((error) => {
        if (!(error instanceof ApiError && [404, 429].includes(error.code))) throw error;
        if (error.code === 429) obstacle = `${namespace}/${name}: ${error.message}`;
      });
    }
    report(`Pods left: ${left.length}. ${obstacle}`);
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

function actionsFor(resource: Resource, object: KubeObject): Action[] {
  const { id } = resource;
  const { namespace, name, uid } = object.metadata;
  const path = apiPath(resource, namespace, name);
  const mayPatch = (...ids: string[]) => ids.includes(id) && may("patch", id);
  const isCordoned = object.spec?.unschedulable;
  const all: (Action | false)[] = [
    resource.subresources.includes("scale") &&
      may("patch", id, "scale") && {
        title: "Scale",
        effect: "An autoscaler or a GitOps tool may change the number again.",
        run: ({ replicas }) => patch(`${path}/scale`, { spec: { replicas } }),
      },
    mayPatch("deployments.apps", "statefulsets.apps", "daemonsets.apps") && {
      title: "Restart",
      effect: "Its pods are replaced, as in a rollout.",
      run: () =>
        patch(path, {
          spec: { template: { metadata: { annotations: { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() } } } },
        }),
    },
    mayPatch("deployments.apps") && {
      title: "Roll back",
      effect: "It gets the template of its previous revision.",
      run: () => rollBack(path, object),
    },
    mayPatch("nodes") && {
      title: isCordoned ? "Uncordon" : "Cordon",
      effect: isCordoned ? "It gets new pods again." : "It gets no new pods; its present ones stay.",
      run: () => patch(path, { spec: { unschedulable: !isCordoned } }),
    },
    mayPatch("nodes") && {
      title: "Drain",
      effect: "It is cordoned, and its pods are evicted as their budgets allow. Their emptyDir volumes are lost.",
      run: (run) => drain(path, name, run),
    },
    resource.verbs.includes("delete") &&
      may("delete", id) && {
        title: "Delete",
        effect:
          id === "machines.kontiki.dev"
            ? "The machine is drained, leaves the cluster and is revoked. Pods without a controller are lost, and its local volumes become unreachable. A master no longer counts for the quorum."
            : "This cannot be undone. What it owns or contains is deleted too.",
        run: async () => {
          const remove = () => call(path, { method: "DELETE", body: { propagationPolicy: "Background", preconditions: { uid } } });
          await (id === "machines.kontiki.dev" ? removeMachine(path, uid, remove) : remove());
          navigate({ path: [id] });
        },
      },
  ];
  return all.filter((action) => action !== false);
}

function ActionDialog({ action, object, onClose }: { action: Action; object: KubeObject; onClose: () => void }) {
  const [state, setState] = useState<{ progress?: string; error?: string }>({});
  const abort = useRef(new AbortController()).current;
  useEffect(() => () => abort.abort(), []);
  const submit = (event: Event) => {
    event.preventDefault();
    const replicas = Number(new FormData(event.target as HTMLFormElement).get("replicas"));
    setState({ progress: "Working…" });
    action
      .run({ replicas, report: (progress) => setState({ progress }), signal: abort.signal })
      .then(onClose, (error) => setState({ error: error.message }));
  };
  return (
    <Dialog
      title={`${action.title} ${object.kind} ${object.metadata.name}${object.metadata.namespace ? ` in ${object.metadata.namespace}` : ""}?`}
      onClose={onClose}
    >
      <form onSubmit={submit}>
        {action.title === "Scale" && (
          <label>
            Replicas <input name="replicas" type="number" min={0} required defaultValue={object.spec?.replicas} />
          </label>
        )}
        <p>{action.effect}</p>
        <p role="status">{state.progress}</p>
        <Problem text={state.error} />
        <div class="buttons">
          <button type="button" onClick={onClose}>
            Cancel
          </button>
          <button class={/Delete|Drain/.test(action.title) ? "danger" : "primary"} disabled={!!state.progress}>
            {action.title}
          </button>
        </div>
      </form>
    </Dialog>
  );
}

export function Actions({ resource, object }: { resource: Resource; object: KubeObject }) {
  const [action, setAction] = useState<Action>();
  return (
    <div class="buttons">
      {actionsFor(resource, object).map((offered) => (
        <button onClick={() => setAction(offered)}>{offered.title}</button>
      ))}
      {action && <ActionDialog action={action} object={object} onClose={() => setAction(undefined)} />}
    </div>
  );
}
