// Downloads a snapshot and the recovery file as `kontiki snapshot` does, and shows the scheduled snapshots and the volumes.

import { useState } from "preact/hooks";
import { ApiError, call, send, type KubeObject } from "../api";
import { Command, ConfirmButton, download, useTask } from "../forms";
import { condition } from "../objects";
import { age, Card, duration, Facts, Problem, sentence, State, Table } from "../parts";
import { hasQuorum } from "../session";
import { bytesText } from "../usage";
import { ADMINISTER, Needs, READ_CONFIG, useConfig, useMachines } from "./common";
import { TaskLink } from "./pages";
import { VolumeOperations, Volumes } from "./Volumes";

/** The layout of envelope.rs in the crate `snapshot`: magic and format, the length of the preamble, and at the end a checksum. */
const [LENGTH_OFFSET, PREAMBLE_OFFSET, CHECKSUM_BYTES] = [9, 13, 32];

interface Snapshot {
  name: string;
  bytes: number;
  revision: number;
  /** The ID of the recovery key. */
  key: string;
}

/** Saves nothing unless the snapshot has arrived whole. */
async function takeSnapshot(): Promise<Snapshot> {
  const broken = new Error("The snapshot did not arrive whole, so nothing was saved. Try again, or run `kontiki snapshot save`.");
  const content = await send("/kontiki/v1/snapshot")
    .then((response) => response.arrayBuffer())
    .catch((error) => Promise.reject(error instanceof ApiError ? error : broken));
  const bytes = new Uint8Array(content);
  const checksum = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes.subarray(0, -CHECKSUM_BYTES)));
  if (String(checksum) !== String(bytes.subarray(-CHECKSUM_BYTES))) throw broken;
  const preamble = bytes.subarray(PREAMBLE_OFFSET, PREAMBLE_OFFSET + new DataView(content).getUint32(LENGTH_OFFSET, true));
  const { key, header } = JSON.parse(new TextDecoder().decode(preamble));
  const time = new Date(header.created_ms).toISOString().replace(/[-:]|\.\d+/g, "");
  const name = `kontiki-${header.cluster}-${time}-r${header.revision}.snapshot`;
  download(name, content);
  return { name, key, bytes: bytes.length, revision: header.revision };
}

function Downloads() {
  const task = useTask();
  const [snapshot, setSnapshot] = useState<Snapshot>();
  const saveRecoveryFile = async () => download("recovery.key", (await call("/kontiki/v1/recovery-file")).content);
  const take = () => {
    setSnapshot(undefined);
    task.start(() => takeSnapshot().then(setSnapshot));
  };
  return (
    <>
      <Card title="1. Take a backup">
        <p>
          An encrypted snapshot of all objects, keys and settings. It does not block writes. Volumes have their own backups, listed below.
        </p>
        <button class="primary" disabled={task.isBusy} onClick={take}>
          {task.isBusy ? "Taking a snapshot…" : "Take and download a snapshot"}
        </button>
        <Problem text={task.error} />
      </Card>
      <Card title="2. Keep the recovery file">
        <p>No snapshot can be restored without it. You need it only once. Keep it apart from the snapshots.</p>
        {!hasQuorum.value && (
          <p>
            Each master also has it, as <code>/etc/kontiki/pki/recovery.key</code>. Copy it from there if this master cannot send it.
          </p>
        )}
        <ConfirmButton title="Download the recovery file?" button="Download the recovery file" run={saveRecoveryFile}>
          <p>Anyone who has this file and a snapshot has full access to the cluster and all its Secrets. Store it like a password.</p>
        </ConfirmButton>
      </Card>
      {snapshot && (
        <section class="health good wide" role="status">
          <p>
            <strong>The snapshot is downloaded, and its checksum is correct.</strong> It has revision {snapshot.revision} in{" "}
            {bytesText(snapshot.bytes)}, and needs the recovery file with the key {snapshot.key}. Verify both files on any machine:
          </p>
          <Command label="Verify command" text={`kontiki snapshot verify ${snapshot.name} --recovery-file recovery.key`} />
          <p>
            With <code>restore</code> in place of <code>verify</code>, it creates the first master of a restored cluster.
          </p>
        </section>
      )}
    </>
  );
}

function Schedule({ config }: { config: KubeObject }) {
  const masters = useMachines().items.filter((machine) => machine.status?.observed?.backup);
  const state = condition(config, "BackedUp");
  const seconds = masters[0]?.status.observed.backup.intervalSeconds;
  const rows = masters.map(({ metadata, status }) => {
    const { snapshot, time, problem } = status.observed.backup;
    return [metadata.name, <span class="message">{snapshot ?? "none yet"}</span>, age(time), <span class="message">{problem}</span>];
  });
  const tone = state?.status === "True" ? "good" : state?.reason === "Failing" ? "bad" : "warn";
  return (
    <Card wide title="Scheduled backups" action={<TaskLink to="settings" text="Change the schedule" query={{ q: "backups." }} />}>
      <Facts
        facts={{
          State: [<State tone={tone}>{state?.reason}</State>, sentence(state?.message)],
          Interval: seconds && duration(seconds * 1000),
          Destination: config.spec.backups?.destination ?? "The disk of each master. A bucket also survives the loss of all masters.",
        }}
      />
      <Table titles={["Master", "Newest snapshot", "Age", "Problem"]} rows={rows} empty="" />
    </Card>
  );
}

export default function Backups() {
  const config = useConfig();
  return (
    <div class="cards">
      <Needs to="take a backup" all={[ADMINISTER]}>
        <Downloads />
      </Needs>
      <Needs to="see the scheduled backups" all={[READ_CONFIG]}>
        {config && <Schedule config={config} />}
      </Needs>
      <Needs to="see the backups of volumes" all={[["list", "persistentvolumes"]]}>
        <Volumes />
      </Needs>
      <VolumeOperations />
    </div>
  );
}
