// The revisions of a workload, what each has changed, and the way back to one.

import { useState } from "preact/hooks";
import { patch, type KubeObject } from "../api";
import { Code } from "../Code";
import { ConfirmButton } from "../forms";
import { useList } from "../live";
import { owns } from "../objects";
import { age, Badge, Card, Problem, Table } from "../parts";
import { apiPath, byId, may, selectorText, type Resource } from "../resources";
import { toYaml } from "../yaml";

interface Revision {
  number: number;
  /** A ReplicaSet or a ControllerRevision. */
  object: KubeObject;
  template: any;
}

function revisionOf(object: KubeObject): Revision {
  const { $patch: _, ...template } = structuredClone((object.data ?? object).spec.template);
  delete template.metadata?.labels?.["pod-template-hash"];
  return { object, template, number: object.revision ?? Number(object.metadata.annotations?.["deployment.kubernetes.io/revision"]) };
}

/** The annotations of a Deployment that its controller does not copy to the ReplicaSet of a revision. */
const UNCOPIED =
  /^(kubectl\.kubernetes\.io\/last-applied-configuration|deprecated\.deployment\.rollback\.to|deployment\.kubernetes\.io\/(revision|revision-history|desired-replicas|max-replicas))$/;

function annotationsOf({ metadata }: KubeObject, areCopied: boolean) {
  return Object.fromEntries(Object.entries(metadata.annotations ?? {}).filter(([key]) => UNCOPIED.test(key) !== areCopied));
}

export default function History({ resource, workload }: { resource: Resource; workload: KubeObject }) {
  const { namespace, name, uid } = workload.metadata;
  const kept = byId(resource.kind === "Deployment" ? "replicasets.apps" : "controllerrevisions.apps")!;
  const { items, isLoaded, error } = useList(apiPath(kept, namespace), { labelSelector: selectorText(workload.spec.selector) });
  const revisions = items
    .filter((object) => owns(workload, object))
    .map(revisionOf)
    .sort((a, b) => b.number - a.number);
  const [chosen, choose] = useState<number>();
  if (!isLoaded || error) return <Problem text={error} />;
  const [current] = revisions;
  // As with `kubectl rollout undo`, a Deployment also returns to the annotations of the revision, which would otherwise get its change cause.
  const isDeployment = resource.kind === "Deployment";
  const restored = (object: KubeObject, template: unknown) =>
    toYaml(isDeployment ? { annotations: annotationsOf(object, true), template } : template);
  const rollBack = async ({ object, template }: Revision) => {
    if (workload.spec.paused) throw new Error("Its rollout is paused. Remove spec.paused first.");
    const steps = [
      { op: "test", path: "/metadata/uid", value: uid },
      { op: "replace", path: "/spec/template", value: template },
    ];
    const annotations = { ...annotationsOf(workload, false), ...annotationsOf(object, true) };
    if (isDeployment) steps.push({ op: "add", path: "/metadata/annotations", value: annotations });
    await patch(apiPath(resource, namespace, name), steps, "json");
    choose(undefined);
  };
  const action = (revision: Revision) =>
    may("patch", resource.id) && (
      <ConfirmButton
        title={`Roll ${name} back to revision ${revision.number}?`}
        label={`Roll back to revision ${revision.number}`}
        button="Roll back"
        run={() => rollBack(revision)}
      >
        <p>Its pods are replaced, as in a rollout, with these changes:</p>
        <Code
          label="Changes of the rollback"
          original={restored(workload, current.template)}
          text={restored(revision.object, revision.template)}
        />
      </ConfirmButton>
    );
  const index = Math.max(
    0,
    revisions.findIndex(({ number }) => number === chosen),
  );
  const [shown, earlier] = revisions.slice(index);
  const rows = revisions.map((revision) => [
    [revision.number, " ", revision === current && <Badge tone="good">current</Badge>],
    age(revision.object.metadata.creationTimestamp),
    <span class="message">{revision.template.spec.containers.map((c: any) => c.image).join(", ")}</span>,
    <span class="message">{revision.object.metadata.annotations?.["kubernetes.io/change-cause"]}</span>,
    <div class="buttons">
      <button aria-label={`Show revision ${revision.number}`} aria-pressed={revision === shown} onClick={() => choose(revision.number)}>
        Show
      </button>
      {revision !== current && action(revision)}
    </div>,
  ]);
  return (
    <div class="cards">
      <Card wide title="Revisions">
        <Table titles={["Revision", "Age", "Images", "Change cause", "Actions"]} rows={rows} keys={revisions.map(({ number }) => number)} />
      </Card>
      {shown && (
        <Card wide title={earlier ? `Changes from revision ${earlier.number} to ${shown.number}` : `Revision ${shown.number}`}>
          <Code
            key={`${shown.number} ${earlier?.number}`}
            original={earlier ? toYaml(earlier.template) : ""}
            text={toYaml(shown.template)}
          />
        </Card>
      )}
    </div>
  );
}
