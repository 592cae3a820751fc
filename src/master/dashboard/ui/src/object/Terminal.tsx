// A shell in a container or in a debug container, over the WebSocket protocol of `kubectl exec` and `attach`.

import { FitAddon } from "@xterm/addon-fit";
import { Terminal as Xterm } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import { useEffect, useRef, useState } from "preact/hooks";
import { token, type KubeObject } from "../api";
import { containerStatus } from "../objects";
import { Debug } from "./Debug";
import { ContainerPicker, selectedContainer } from "./Logs";
import { nonce, Problem } from "../parts";
import { apiPath, byId, may } from "../resources";
import { navigate } from "../router";

const [STDIN, STATUS, RESIZE] = [0, 3, 4];
const SHELL = ["sh", "-c", "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh"];

// xterm.js has no option for the nonce of its style elements.
const createElement = document.createElement.bind(document);
document.createElement = (name: string) => Object.assign(createElement(name), name === "style" && { nonce });

/** Returns the function that ends it. */
function connect(
  element: HTMLElement,
  { metadata, spec }: KubeObject,
  container: string,
  command: string,
  onEnd: (problem: string) => void,
) {
  const terminal = new Xterm({ fontSize: 13, screenReaderMode: true, theme: { background: "#0d1117" } });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(element);
  // The shell of a debug container is its main process, so that `exit` ends the container.
  const attaches = !command && spec.ephemeralContainers?.some((c: any) => c.name === container && c.stdin && c.tty);
  const subresource = attaches ? "attach" : "exec";
  const query = new URLSearchParams([
    ["container", container],
    ["stdin", "true"],
    ["stdout", "true"],
    ["tty", "true"],
    ...(attaches ? [] : command ? command.split(/ +/) : SHELL).map((word) => ["command", word]),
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
  socket.onclose = () => onEnd(problem);
  terminal.onData((text) => write(STDIN, text));
  const observer = new ResizeObserver(resize);
  observer.observe(element);
  return () => {
    socket.onclose = null;
    socket.close();
    observer.disconnect();
    terminal.dispose();
  };
}

export default function Terminal({ pod }: { pod: KubeObject }) {
  const element = useRef<HTMLDivElement>(null);
  const container = selectedContainer(pod);
  // A link must not run anything in a container, so the shell opens at a click.
  const [attempt, setAttempt] = useState(0);
  const [command, setCommand] = useState("");
  const [problem, setProblem] = useState("");
  const { state } = containerStatus(pod, container) ?? {};
  const isDebug = pod.spec.ephemeralContainers?.some((c: any) => c.name === container);
  const isStarting = isDebug && !state?.running && !state?.terminated;
  const [added, setAdded] = useState("");
  // The pod of this page has a new container a moment after the request that adds it.
  useEffect(() => {
    if (!added || !pod.spec.ephemeralContainers?.some((c: any) => c.name === added)) return;
    navigate({ query: { container: added } }, true);
    setAdded("");
    setCommand("");
    setAttempt(attempt + 1);
  }, [added, pod]);
  useEffect(() => {
    setProblem("");
    return attempt && !isStarting ? connect(element.current!, pod, container, command.trim(), setProblem) : undefined;
  }, [container, attempt, isStarting]);
  const mayDebug = may("patch", "pods", "ephemeralcontainers");
  const hint = mayDebug && !isDebug && /not found|no such file|has to run/.test(problem) ? "\nA debug container brings its own shell." : "";
  return (
    <>
      <div class="title">
        <ContainerPicker pod={pod} />
        <input
          aria-label="Command"
          placeholder="bash, else sh"
          value={command}
          onInput={(event) => setCommand(event.currentTarget.value)}
        />
        <button class="primary" onClick={() => setAttempt(attempt + 1)}>
          {attempt ? "New shell" : "Open a shell"}
        </button>
        {mayDebug && <Debug pod={pod} container={container} onAdded={setAdded} />}
      </div>
      {isStarting && (
        <p class="health warn" role="status">
          Waiting for {container} to start. {[state?.waiting?.reason, state?.waiting?.message].filter(Boolean).join(": ")}
        </p>
      )}
      <Problem
        text={
          isDebug && state?.terminated
            ? `${container} has ended, and cannot start again. ${state.terminated.message ?? ""}`
            : problem + hint
        }
      />
      <div class="console" ref={element} />
    </>
  );
}
