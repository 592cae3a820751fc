// One object: its explanation, its facts and Events, and the tabs for YAML, logs and a shell.

import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";
import { Actions } from "../Actions";
import { withQuery, type Condition, type KubeObject } from "../api";
import { Cell } from "../cells";
import { findDraft } from "../drafts";
import { useList, usePoll, type Column } from "../live";
import { age, Badge, Card, Events, Facts, lazy, ObjectLink, Problem, Prose, sentence, Table, type Tone } from "../parts";
import { apiPath, byId, may, objectHref, resources, ROLLED_OUT, selectorText, WORKLOADS, type Resource } from "../resources";
import { href, navigate, route } from "../router";
import { withoutEscapes } from "../texts";
import { Data } from "./Data";
import { PodLogs, WorkloadLogs } from "./Logs";
import { NodeCards } from "./Node";
import { Picture } from "./Picture";
import { Containers, Environment, Mounts, SelectedPods } from "./Pod";

const YamlEditor = lazy(() => import("./YamlEditor"));
const Terminal = lazy(() => import("./Terminal"));
const History = lazy(() => import("./History"));
const Changes = lazy(() => import("../Changes"));
const Settings = lazy(() => import("../cluster/Settings"));

const EXPLAINED = [
  ...WORKLOADS,
  "cronjobs.batch",
  "pods",
  "services",
  "ingresses.networking.k8s.io",
  "httproutes.gateway.networking.k8s.io",
  "persistentvolumeclaims",
  "nodes",
  "namespaces",
  "machines.kontiki.dev",
];
const EVENTS_MAX = 30;
const VERDICTS: Record<string, [string, Tone]> = {
  NoFault: ["", "good"],
  Waiting: ["Waiting", "warn"],
  Cause: ["Cause", "bad"],
  Unknown: ["Not known", "warn"],
};

interface Explanation {
  chain: { kind: string; namespace: string; name: string; state: string }[];
  verdict: string;
  message: string;
  remedy: string;
  notes: string[];
}

const nameSelector = (name: string) => `metadata.name=${name.replace(/[\\,=]/g, "\\$&")}`;

/** The answer of `kontiki why`. */
function Why({ resource, object: { metadata } }: { resource: Resource; object: KubeObject }) {
  const { data, error } = usePoll<Explanation>(
    withQuery("/kontiki/v1/why", { object: `${resource.id}/${metadata.name}`, namespace: metadata.namespace }),
    5000,
  );
  if (!data) return <Problem text={error?.message} />;
  const [label, verdictTone] = VERDICTS[data.verdict];
  // The checks of connections need this permission, and without it a healthy Service has no better verdict.
  const tone = data.verdict === "Unknown" && !may("get", "pods", "proxy") ? "" : verdictTone;
  const message = withoutEscapes(data.message);
  const apiVersion = (kind: string) => resources.value.find((r) => r.kind === kind)?.apiVersion;
  return (
    <section class={`health wide ${tone}`} aria-label="Explanation">
      <p class="message">{label ? [<strong>{label}:</strong>, " ", message] : sentence(message)}</p>
      {data.chain.length > 1 && (
        <ol class="chain">
          {data.chain.map((link) => (
            <li>
              <ObjectLink to={{ ...link, apiVersion: apiVersion(link.kind) }} /> {link.state}
            </li>
          ))}
        </ol>
      )}
      {data.notes.length > 0 && <pre>{withoutEscapes(data.notes.join("\n"))}</pre>}
      {data.remedy && (
        <p>
          <strong>Remedy:</strong> <Prose text={data.remedy} />
        </p>
      )}
    </section>
  );
}

function Summary({ resource, object }: { resource: Resource; object: KubeObject }) {
  const { metadata, spec, status } = object;
  const eventsPath = may("list", "events") ? apiPath(byId("events")!, metadata.namespace) : null;
  // Kubelets refer to their Node by its name.
  const ofObject =
    resource.id === "nodes" ? `involvedObject.kind=Node,involvedObject.name=${metadata.name}` : `involvedObject.uid=${metadata.uid}`;
  const events = useList(eventsPath, { fieldSelector: ofObject }).items;
  const selector =
    resource.id === "services"
      ? selectorText({ matchLabels: spec.selector })
      : WORKLOADS.includes(resource.id)
        ? selectorText(spec.selector)
        : "";
  const pods = { labels: selector, fields: resource.id === "nodes" ? `spec.nodeName=${metadata.name}` : "" };
  const table = useList(apiPath(resource, metadata.namespace), { fieldSelector: nameSelector(metadata.name) }, true);
  const isFact = ({ name, priority }: Column) => !priority && name !== "Name" && name !== "Age";
  const cells = table.columns.flatMap((column, index): [string, ComponentChildren][] =>
    isFact(column) && table.items[0] && table.items[0].cells[index] !== ""
      ? [[column.name, <Cell row={table.items[0]} columns={table.columns} index={index} />]]
      : [],
  );
  const facts = {
    Created: `${age(metadata.creationTimestamp)} ago`,
    Owner: metadata.ownerReferences?.map((owner) => <ObjectLink to={{ ...owner, namespace: metadata.namespace }} />),
    Node: resource.id === "pods" && spec.nodeName && <a href={objectHref("nodes", { name: spec.nodeName })}>{spec.nodeName}</a>,
    Address: resource.id === "pods" && status?.podIP,
    Pods: (pods.labels || pods.fields) && (
      <a href={href({ path: ["pods"], query: { ...pods, ns: metadata.namespace ?? "" } })}>{pods.labels || pods.fields}</a>
    ),
    Labels:
      metadata.labels &&
      Object.entries(metadata.labels).map(([key, value]) => (
        <Badge tone="">
          {key}={value}
        </Badge>
      )),
  };
  // A custom resource may have anything in its status.
  const conditions: Condition[] = Array.isArray(status?.conditions) ? status.conditions.filter(Boolean) : [];
  const conditionRows = conditions.map((c) => [
    String(c.type),
    String(c.status),
    <span class="message">{String(c.message ?? c.reason ?? "")}</span>,
  ]);
  return (
    <div class="cards">
      {EXPLAINED.includes(resource.id) && <Why resource={resource} object={object} />}
      {WORKLOADS.includes(resource.id) && <Picture resource={resource} workload={object} />}
      {resource.id === "pods" && <Containers pod={object} />}
      {selector && <SelectedPods namespace={metadata.namespace!} labelSelector={selector} />}
      {["configmaps", "secrets"].includes(resource.id) && <Data object={object} />}
      {resource.id === "nodes" && <NodeCards node={object} />}
      <Card title="Details" wide={!conditions.length}>
        <Facts facts={[["Namespace", metadata.namespace], ...cells, ...Object.entries(facts)]} />
      </Card>
      {conditions.length > 0 && (
        <Card title="Conditions">
          <Table titles={["Type", "Status", "Message"]} rows={conditionRows} />
        </Card>
      )}
      {resource.id === "pods" && <Environment pod={object} />}
      {resource.id === "pods" && <Mounts pod={object} />}
      {eventsPath && (
        <Card wide title="Events">
          <Events
            events={events}
            count={EVENTS_MAX}
            all={href({ path: ["events"], query: { fields: ofObject, ns: metadata.namespace ?? "" } })}
          />
        </Card>
      )}
    </div>
  );
}

function Deletion({ metadata: { deletionTimestamp, finalizers } }: KubeObject) {
  return deletionTimestamp ? (
    <p class="health warn" role="status">
      It is being deleted{finalizers?.length ? `, and stays until controllers have removed its finalizers: ${finalizers.join(", ")}` : ""}.
    </p>
  ) : null;
}

export function ObjectPage({ resource, namespace, name }: { resource: Resource; namespace: string; name: string }) {
  const { items, isLoaded, error } = useList(apiPath(resource, namespace), {
    fieldSelector: nameSelector(name),
  });
  const object = items[0] && { ...items[0], apiVersion: resource.apiVersion, kind: resource.kind };
  const isPod = resource.id === "pods";
  const isWorkload = WORKLOADS.includes(resource.id);
  const tabs = {
    Summary: true,
    YAML: true,
    Logs: (isPod || isWorkload) && may("get", "pods", "log"),
    Shell: isPod && may("create", "pods", "exec"),
    History: ROLLED_OUT.includes(resource.id),
    Changes: true,
    Settings: resource.id === "machines.kontiki.dev",
  };
  const { tab = "summary" } = route.value.query;
  // A shell goes on behind the other tabs.
  const hasTerminal = useRef(false);
  hasTerminal.current ||= tab === "shell" && isPod;
  const draftTitle = `the YAML of ${resource.kind} ${namespace && `${namespace}/`}${name}`;
  return (
    <>
      <div class="title">
        <h1>
          <a class="quiet" href={href({ path: [resource.id] })}>
            {resource.kind}
          </a>{" "}
          {name}
        </h1>
        {object && (
          <Actions resource={resource} objects={[object]} onDone={(action) => action === "Delete" && navigate({ path: [resource.id] })} />
        )}
      </div>
      <Problem text={error ?? (isLoaded && !object ? "It does not exist." : "")} />
      {object && (
        <>
          <Deletion metadata={object.metadata} />
          <nav class="tabs" aria-label="Views">
            {Object.entries(tabs).map(
              ([title, isShown]) =>
                isShown && (
                  <a href={href({ query: { tab: title.toLowerCase() } })} aria-current={tab === title.toLowerCase() ? "page" : undefined}>
                    {title}
                  </a>
                ),
            )}
          </nav>
          {tab === "summary" && <Summary resource={resource} object={object} />}
          {tab === "logs" && isPod && <PodLogs pod={object} />}
          {tab === "logs" && isWorkload && <WorkloadLogs workload={object} />}
          {tab === "history" && tabs.History && <History resource={resource} workload={object} />}
          {tab === "settings" && tabs.Settings && <Settings machine={object} />}
          {hasTerminal.current && <Terminal pod={object} isHidden={tab !== "shell"} />}
        </>
      )}
      {tab === "yaml" && (object || findDraft(draftTitle)) && (
        <YamlEditor title={draftTitle} object={object} mayWrite={may("patch", resource.id)} />
      )}
      {(object ? tab === "changes" : isLoaded && !error) && <Changes namespace={namespace} kind={resource.id} name={name} />}
    </>
  );
}
