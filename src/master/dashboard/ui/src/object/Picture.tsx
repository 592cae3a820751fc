// A workload with its ReplicaSets, pods, Services and routes, in columns.

import type { KubeObject } from "../api";
import { useList } from "../live";
import { isReady, owns, podState } from "../objects";
import { Card, Cut, type Tone } from "../parts";
import { listPath, objectHref, selectorText, type Resource } from "../resources";

const BOXES_MAX = 8;
const [WIDTH, HEIGHT, GAP_X, GAP_Y] = [180, 48, 30, 12];

interface Box {
  id: string;
  object: KubeObject;
  text: string;
  tone: Tone;
  /** Whether a line joins it with a box of the column before. */
  follows: (other: KubeObject) => boolean;
}

const shorten = (name: string) => (name.length > 21 ? `${name.slice(0, 11)}…${name.slice(-8)}` : name);

function selects(service: KubeObject, labels: Record<string, string> = {}) {
  const selector = Object.entries(service.spec.selector ?? {});
  return selector.length > 0 && selector.every(([key, value]) => labels[key] === value);
}

/** The names of the Services of its own namespace behind an Ingress or an HTTPRoute. */
function backends({ metadata, spec }: KubeObject): string[] {
  const isOwnService = ({ group = "", kind = "Service", namespace = metadata.namespace }) =>
    !group && kind === "Service" && namespace === metadata.namespace;
  const ofRule = (rule: any) => [
    ...(rule.http?.paths ?? []).map((p: any) => p.backend.service?.name),
    ...(rule.backendRefs ?? []).filter(isOwnService).map((r: any) => r.name),
  ];
  return [spec.defaultBackend?.service?.name, ...(spec.rules ?? []).flatMap(ofRule)];
}

function replicasBox(id: string, kind: string, object: KubeObject, follows: Box["follows"]): Box {
  const { readyReplicas, numberReady, succeeded, desiredNumberScheduled } = object.status ?? {};
  const [ready, wanted] = [
    readyReplicas ?? numberReady ?? succeeded ?? 0,
    object.spec.replicas ?? desiredNumberScheduled ?? object.spec.completions ?? 1,
  ];
  return {
    id,
    object,
    follows,
    text: `${kind} · ${ready}/${wanted}`,
    tone: !wanted ? "" : ready >= wanted ? "good" : ready || kind === "Job" ? "warn" : "bad",
  };
}

function podBox(object: KubeObject): Box {
  const state = podState(object);
  const tone = /^(Ready|Succeeded)$/.test(state) ? "good" : /Err|BackOff|Failed/.test(state) ? "bad" : "warn";
  return { id: "pods", object, tone, text: `Pod · ${state}`, follows: (owner) => owns(owner, object) };
}

export function Picture({ resource, workload }: { resource: Resource; workload: KubeObject }) {
  const { namespace } = workload.metadata;
  const labelSelector = selectorText(workload.spec.selector);
  const sets = useList(resource.kind === "Deployment" ? listPath("replicasets.apps", namespace) : null, { labelSelector }).items.filter(
    (set) => owns(workload, set),
  );
  const pods = useList(listPath("pods", namespace), { labelSelector }).items.filter((pod) =>
    [workload, ...sets].some((owner) => owns(owner, pod)),
  );
  const services = useList(listPath("services", namespace)).items.filter((service) =>
    selects(service, workload.spec.template.metadata?.labels),
  );
  const useRoutes = (id: string, text: string): Box[] =>
    useList(listPath(id, namespace))
      .items.map((object) => ({
        id,
        object,
        text,
        tone: "" as Tone,
        follows: (service: KubeObject) => backends(object).includes(service.metadata.name),
      }))
      .filter((box) => services.some(box.follows));
  const all: Box[][] = [
    [replicasBox(resource.id, resource.kind, workload, () => false)],
    sets.sort((a, b) => b.spec.replicas - a.spec.replicas).map((set) => replicasBox("replicasets.apps", "ReplicaSet", set, () => true)),
    pods.sort((a, b) => Number(isReady(a)) - Number(isReady(b))).map(podBox),
    services.map((object) => ({
      id: "services",
      object,
      text: `Service · ${object.spec.type}`,
      tone: "",
      follows: (pod) => selects(object, pod.metadata.labels),
    })),
    [...useRoutes("ingresses.networking.k8s.io", "Ingress"), ...useRoutes("httproutes.gateway.networking.k8s.io", "HTTPRoute")],
  ];
  const columns = all.filter((boxes) => boxes.length).map((boxes) => boxes.slice(0, BOXES_MAX));
  const height = Math.max(...columns.map((boxes) => boxes.length)) * (HEIGHT + GAP_Y);
  const x = (column: number) => 2 + column * (WIDTH + GAP_X);
  const middle = (column: number, row: number) => height / 2 + (row - (columns[column].length - 1) / 2) * (HEIGHT + GAP_Y);
  const line = (column: number, from: number, to: number) => {
    const [right, y1, y2] = [x(column), middle(column - 1, from), middle(column, to)];
    return <path d={`M${right - GAP_X} ${y1} C${right - GAP_X / 2} ${y1} ${right - GAP_X / 2} ${y2} ${right} ${y2}`} />;
  };
  return (
    <Card wide title="Related objects">
      <div class="scroll">
        <svg class="picture" width={x(columns.length) - GAP_X + 2} height={height} role="group" aria-label="Related objects">
          {columns.map((boxes, column) =>
            boxes.map(({ id, object, text, tone, follows }, row) => (
              <g key={object.metadata.uid}>
                {columns[column - 1]?.map((other, from) => follows(other.object) && line(column, from, row))}
                <a href={objectHref(id, object.metadata)} class={tone}>
                  <rect x={x(column)} y={middle(column, row) - HEIGHT / 2} width={WIDTH} height={HEIGHT} rx={7} />
                  <text x={x(column) + 12} y={middle(column, row) - 5} class="kind">
                    {text.length > 25 ? `${text.slice(0, 24)}…` : text}
                  </text>{" "}
                  <text x={x(column) + 12} y={middle(column, row) + 14}>
                    {shorten(object.metadata.name)}
                  </text>
                </a>
              </g>
            )),
          )}
        </svg>
      </div>
      <Cut shown={columns.flat().length} total={all.flat().length} />
    </Card>
  );
}
