import { effect } from "@preact/signals";
import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { token } from "./api";
import { Login } from "./Login";
import { route } from "./router";
import { checkSession, isOffline, keepSession, logInFromAddress, session } from "./session";
import { Shell } from "./Shell";
import "./style.css";
import "./forms.css";

function App() {
  const [isStarted, setStarted] = useState(false);
  const { link, session: passed } = route.value.query;
  useEffect(() => {
    if (isStarted && !link && !passed) return;
    logInFromAddress()
      .then(() => (token.value ? checkSession() : undefined))
      .then(() => setStarted(true));
  }, [link, passed]);
  if (!isStarted) return null;
  if (!token.value) return <Login />;
  if (session.value) return <Shell key={token.value} />;
  return <main class="login">{isOffline.value && <h1>The master does not answer</h1>}</main>;
}

effect(() => {
  document.title = [route.value.path.at(-1), "Kontiki"].filter(Boolean).join(" · ");
});
document.documentElement.dataset.theme = localStorage.getItem("theme") ?? "";
render(<App />, document.body);
keepSession();
