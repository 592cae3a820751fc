import { effect } from "@preact/signals";
import { options, render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { token } from "./api";
import { Login } from "./Login";
import { route } from "./router";
import { checkSession, isOffline, keepSession, logInFromAddress, logOut, session } from "./session";
import { Shell } from "./Shell";
import { withInvisiblesShown } from "./texts";
import "./style.css";
import "./forms.css";
import "./narrow.css";

function App() {
  const [isStarted, setStarted] = useState(false);
  const hasBegun = useRef(false);
  const { link, failover } = route.value.query;
  useEffect(() => {
    // Taking the link out of the address runs this again, while its login is under way.
    if (hasBegun.current && !link && !failover) return;
    hasBegun.current = true;
    logInFromAddress()
      .then(() => (token.value ? checkSession() : undefined))
      .then(() => setStarted(true));
  }, [link, failover]);
  if (!isStarted) return null;
  if (!token.value) return <Login />;
  if (session.value) return <Shell key={session.value.user} />;
  return <main class="login">{isOffline.value && [<h1>The master does not answer</h1>, <button onClick={logOut}>Log out</button>]}</main>;
}

// Any text of the cluster may have characters that hide a difference, or reverse the words of the page.
const onVnode = options.vnode;
options.vnode = (vnode) => {
  const node = vnode as { props: unknown };
  if (typeof node.props === "string") node.props = withInvisiblesShown(node.props);
  onVnode?.(vnode);
};

effect(() => {
  document.title = [route.value.path.at(-1), "Kontiki"].filter(Boolean).join(" · ");
});
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
render(<App />, document.body);
keepSession();
