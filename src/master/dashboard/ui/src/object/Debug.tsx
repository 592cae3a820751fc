// Adds an ephemeral container to a pod, as `kubectl debug` does.

import { patch, type KubeObject } from "../api";
import { ConfirmButton, Field, type Confirmed } from "../forms";
import { containerStatus } from "../objects";
import { apiPath, byId } from "../resources";

const IMAGE_KEY = "debugImage";
const NOBODY = 65534;

export function Debug({ pod, container, onAdded }: { pod: KubeObject; container: string; onAdded: (name: string) => void }) {
  const { metadata, spec } = pod;
  const target = [...spec.containers, ...(spec.initContainers ?? [])].find((c) => c.name === container) ?? spec.containers[0];
  // A container that keeps crashing has no process namespace to join.
  const isRunning = !!containerStatus(pod, target.name)?.state?.running;
  const run = async ({ values: { image } }: Confirmed) => {
    // With the target's own security context, it passes the Pod Security level that the target has passed.
    const { runAsNonRoot, runAsUser } = { ...spec.securityContext, ...target.securityContext };
    const added = {
      name: `debugger-${crypto.randomUUID().slice(0, 5)}`,
      image,
      command: ["sh"],
      stdin: true,
      tty: true,
      targetContainerName: isRunning ? target.name : undefined,
      env: target.env,
      envFrom: target.envFrom,
      // Ephemeral containers cannot have a subPath.
      volumeMounts: target.volumeMounts?.filter((mount: any) => !mount.subPath && !mount.subPathExpr),
      securityContext: { ...target.securityContext, ...(runAsNonRoot && !runAsUser && { runAsUser: NOBODY }) },
    };
    const path = `${apiPath(byId("pods")!, metadata.namespace, metadata.name)}/ephemeralcontainers`;
    await patch(path, { spec: { ephemeralContainers: [added] } }, "strategic-merge");
    localStorage.setItem(IMAGE_KEY, image);
    onAdded(added.name);
  };
  return (
    <ConfirmButton title={`Debug ${target.name} in ${metadata.name}?`} button="Add a debug container" run={run}>
      <Field label="Image" hint="Any image with sh and the tools that you need.">
        <input name="image" required defaultValue={localStorage.getItem(IMAGE_KEY) ?? "busybox:stable"} />
      </Field>
      <p>
        It shares the network, environment{isRunning ? ", volumes and processes" : " and volumes"} of {target.name}. The pod does not
        restart.
      </p>
      <p>
        It runs until you type <code>exit</code>, and stays listed until the pod is replaced.
      </p>
    </ConfirmButton>
  );
}
