// A shell in a container or in a debug container, over the WebSocket protocol of `kubectl exec` and `attach`.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal as Xterm } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import { useEffect, useRef, useState } from "preact/hooks";
import { token, type KubeObject } from "../api";
import { useTask } from "../forms";
import { containerStatus } from "../objects";
import { Debug } from "./Debug";
import { ContainerPicker, selectedContainer } from "./Logs";
import { nonce, Problem } from "../parts";
import { apiPath, byId, may } from "../resources";
import { guardWork, navigate } from "../router";
import { shellWords } from "../texts";

const [STDIN, STATUS, RESIZE] = [0, 3, 4];
const SHELL = ["sh", "-c", "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh"];

// xterm.js has no option for the nonce of its style elements.
const createElement = document.createElement.bind(document);
document.createElement = (name: string) => Object.assign(createElement(name), name === "style" && { nonce });

/** What a click has asked for. An empty command is the default shell. */
interface Request {
  container: string;
  command: string[];
}

/** Returns the function that ends it. `onEnd` gets an empty problem if the command has succeeded. */
function connect(element: HTMLElement, { metadata, spec }: KubeObject, { container, command }: Request, onEnd: (problem: string) => void) {
  const terminal = new Xterm({ fontSize: 13, screenReaderMode: true, theme: { background: "#0d1117" } });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(element);
  // The shell of a debug container is its main process, so that `exit` ends the container.
  const attaches = !command.length && spec.ephemeralContainers?.some((c: any) => c.name === container && c.stdin && c.tty);
  const subresource = attaches ? "attach" : "exec";
  const query = new URLSearchParams([
    ["container", container],
    ["stdin", "true"],
    ["stdout", "true"],
    ["tty", "true"],
    ...(attaches ? [] : command.length ? command : SHELL).map((word) => ["command", word]),
  ]);
  const encodedToken = btoa(token.value!).replace(/=/g, "").replace(/\+/g, "-").replace(/\//g, "_");
  const socket = new WebSocket(
    `wss://${location.host}${apiPath(byId("pods")!, metadata.namespace, metadata.name)}/${subresource}?${query}`,
    ["v5.channel.k8s.io", `base64url.bearer.authorization.k8s.io.${encodedToken}`],
  );
  socket.binaryType = "arraybuffer";
  const write = (channel: number, text: string) =>
    socket.readyState === WebSocket.OPEN && socket.send(Uint8Array.from([channel, ...new TextEncoder().encode(text)]));
  const resize = () => {
    if (element.hidden) return;
    fit.fit();
    write(RESIZE, JSON.stringify({ Width: terminal.cols, Height: terminal.rows }));
  };
  let problem = `The shell cannot be opened. The container has to run, and you need permission to create pods/${subresource}.`;
  socket.onopen = () => {
    problem = "The connection has broken off.";
    resize();
    terminal.focus();
    // Its prompt was printed before this connection.
    if (attaches) write(STDIN, "\n");
  };
  socket.onmessage = ({ data }) => {
    const bytes = new Uint8Array(data);
    if (bytes[0] !== STATUS) terminal.write(bytes.subarray(1));
    else if (bytes.length > 1) problem = JSON.parse(new TextDecoder().decode(bytes.subarray(1))).message ?? "";
  };
  const release = guardWork(`The shell in ${metadata.name} would end.`);
  socket.onclose = () => {
    release();
    terminal.options.disableStdin = true;
    onEnd(problem);
  };
  terminal.onData((text) => write(STDIN, text));
  const observer = new ResizeObserver(resize);
  observer.observe(element);
  return () => {
    release();
    socket.onclose = null;
    socket.close();
    observer.disconnect();
    terminal.dispose();
  };
}

export default function Terminal({ pod, isHidden }: { pod: KubeObject; isHidden: boolean }) {
  const element = useRef<HTMLDivElement>(null);
  const selected = selectedContainer(pod);
  // A link must not run anything in a container, so the shell opens at a click.
  const [request, setRequest] = useState<Request>();
  const [command, setCommand] = useState("");
  const [end, setEnd] = useState<{ problem: string }>();
  const container = request?.container ?? selected;
  const { state } = containerStatus(pod, container) ?? {};
  const isEphemeral = (name: string) => pod.spec.ephemeralContainers?.some((c: any) => c.name === name);
  const isDebug = isEphemeral(container);
  const isStarting = isDebug && !state?.running && !state?.terminated;
  const [added, setAdded] = useState("");
  // The pod of this page has a new container a moment after the request that adds it.
  useEffect(() => {
    if (!isEphemeral(added)) return;
    navigate({ query: { container: added } }, true);
    setAdded("");
    setCommand("");
    setRequest({ container: added, command: [] });
  }, [added, pod]);
  useEffect(() => {
    setEnd(undefined);
    return request && !isStarting ? connect(element.current!, pod, request, (problem) => setEnd({ problem })) : undefined;
  }, [request, isStarting]);
  const task = useTask();
  const mayDebug = may("patch", "pods", "ephemeralcontainers");
  const problem = end?.problem ?? "";
  const hint = mayDebug && !isDebug && /not found|no such file|has to run/.test(problem) ? "\nA debug container brings its own shell." : "";
  const hasEnded = isDebug && state?.terminated;
  const controls = (
    <>
      <div class="title">
        <form class="inline" onSubmit={task.onSubmit(async () => setRequest({ container: selected, command: shellWords(command) }))}>
          <ContainerPicker pod={pod} />
          <input
            aria-label="Command"
            placeholder="bash, else sh"
            value={command}
            onInput={(event) => setCommand(event.currentTarget.value)}
          />
          <button class="primary">{request ? "New shell" : "Open a shell"}</button>
        </form>
        {mayDebug && <Debug pod={pod} container={selected} onAdded={setAdded} />}
        <span class="quiet" role="status">
          {end ? !problem && !hasEnded && "The shell has ended." : container !== selected && `This shell is in ${container}.`}
        </span>
      </div>
      {isStarting && (
        <p class="health warn" role="status">
          Waiting for {container} to start. {[state?.waiting?.reason, state?.waiting?.message].filter(Boolean).join(": ")}
        </p>
      )}
      <Problem
        text={task.error ?? (hasEnded ? `${container} has ended, and cannot start again. ${hasEnded.message ?? ""}` : problem + hint)}
      />
    </>
  );
  return (
    <>
      {!isHidden && controls}
      <div class="console" ref={element} hidden={isHidden} />
    </>
  );
}
