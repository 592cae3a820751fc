// The backups and standbys of local volumes, and the operations on them.

import type { KubeObject } from "../api";
import { useList } from "../live";
import { age, Badge, Card, duration, Problem, Prose, Table, toneOf } from "../parts";
import { byId, listPath, objectHref } from "../resources";
import { bytesText } from "../usage";

const CLAIMS = "persistentvolumeclaims";
const OPERATIONS = { Backup: "volumebackups.kontiki.dev", Move: "volumemoves.kontiki.dev", Restore: "volumerestores.kontiki.dev" };
/** Finished operations are shown for this long. */
const FINISHED_MS = 3600_000;

const keyOf = ({ namespace, name }: { namespace?: string; name: string }) => `${namespace}/${name}`;
const annotation = (object: KubeObject | undefined, name: string) => object?.metadata.annotations?.[`kontiki.dev/${name}`];

/** `VolumeCopies` of the crate `cluster`. */
interface Copies {
  backup?: { id: string; time: string; repository: string };
  backupProblem?: { message: string };
  standby?: { node: string; time?: string };
  standbyProblem?: { message: string };
}

function copiesOf(volume: KubeObject): Copies {
  try {
    return JSON.parse(annotation(volume, "local-volume-copies") ?? "{}") ?? {};
  } catch {
    return {};
  }
}

function ClaimLink({ namespace, name }: { namespace?: string; name: string }) {
  return <a href={objectHref(CLAIMS, { namespace, name })}>{keyOf({ namespace, name })}</a>;
}

function Failure({ of, problem }: { of: string; problem?: { message: string } }) {
  return problem ? (
    <div class="message">
      <Badge tone="bad">{of} fails</Badge> <Prose text={problem.message} />
    </div>
  ) : null;
}

export function Volumes() {
  const volumes = useList(listPath("persistentvolumes"));
  const claims = new Map(useList(listPath(CLAIMS)).items.map((claim) => [keyOf(claim.metadata), claim]));
  const classes = new Map(useList(listPath("storageclasses.storage.k8s.io")).items.map((item) => [item.metadata.name, item]));
  const local = volumes.items
    .filter((volume) => volume.metadata.finalizers?.includes("kontiki.dev/local-volume") && volume.status?.phase === "Bound")
    .sort((a, b) => keyOf(a.spec.claimRef).localeCompare(keyOf(b.spec.claimRef)));
  const rows = local.map((volume) => {
    const { backup, backupProblem, standby, standbyProblem } = copiesOf(volume);
    const choice =
      annotation(claims.get(keyOf(volume.spec.claimRef)), "backup") ?? annotation(classes.get(volume.spec.storageClassName), "backup");
    return [
      <ClaimLink {...volume.spec.claimRef} />,
      annotation(volume, "local-volume-node"),
      backup ? (
        <span title={`${backup.time}, in ${backup.repository}`}>
          {age(backup.time)} ago <span class="quiet">{backup.id}</span>
        </span>
      ) : (
        <span class="quiet">{choice === "false" ? "opted out" : "none yet"}</span>
      ),
      standby?.node,
      standby && (standby.time ? age(standby.time) : <span class="quiet">not complete</span>),
      [<Failure of="Backup" problem={backupProblem} />, <Failure of="Standby" problem={standbyProblem} />],
    ];
  });
  return (
    <Card wide title="Local volumes">
      <Problem text={volumes.error} />
      <Table
        titles={["Claim", "Node", "Last good backup", "Standby", "Lag", "Problem"]}
        rows={rows}
        keys={local.map((volume) => volume.metadata.name)}
        empty={volumes.isLoaded ? "No claim has a local volume." : ""}
      />
    </Card>
  );
}

/** The kinds are not served until the upgrade that brings them is finalized. */
function useOperations(kind: keyof typeof OPERATIONS) {
  const id = OPERATIONS[kind];
  return useList(byId(id) ? listPath(id) : null).items.map((object) => ({ kind, id, object }));
}

interface OperationStatus {
  phase?: string;
  doneBytes?: number;
  totalBytes?: number;
  stoppedSeconds?: number;
}

function Progress({ status = {}, label }: { status?: OperationStatus; label: string }) {
  const { phase, doneBytes = 0, totalBytes, stoppedSeconds } = status;
  if (phase !== "Running" || !totalBytes)
    return <>{stoppedSeconds !== undefined && `pods stopped for ${duration(stoppedSeconds * 1000)}`}</>;
  return (
    <>
      <progress aria-label={label} value={doneBytes} max={totalBytes} />
      <div>
        {bytesText(doneBytes)} of {bytesText(totalBytes)}
      </div>
    </>
  );
}

export function VolumeOperations() {
  const isCurrent = (ended?: string) => !ended || Date.now() - Date.parse(ended) < FINISHED_MS;
  const order = ({ status, metadata }: KubeObject) => `${status?.completionTime ? 0 : 1}${metadata.creationTimestamp}`;
  const all = [...useOperations("Backup"), ...useOperations("Move"), ...useOperations("Restore")]
    .filter(({ object }) => isCurrent(object.status?.completionTime))
    .sort((a, b) => order(b.object).localeCompare(order(a.object)));
  if (!all.length) return null;
  const rows = all.map(({ kind, id, object: { metadata, spec, status } }) => [
    <a href={objectHref(id, metadata)}>{kind}</a>,
    <ClaimLink namespace={metadata.namespace} name={spec.claim} />,
    <Badge tone={toneOf(status?.phase ?? "Pending")}>{status?.phase ?? "Pending"}</Badge>,
    <Progress status={status} label={`${kind} of ${spec.claim}`} />,
    age(metadata.creationTimestamp),
    <span class="message">
      <Prose text={status?.message ?? ""} />
    </span>,
  ]);
  return (
    <Card wide title="Operations on volumes">
      <Table
        titles={["Operation", "Claim", "Phase", "Progress", "Age", "Message"]}
        rows={rows}
        keys={all.map(({ object }) => object.metadata.uid)}
      />
    </Card>
  );
}
