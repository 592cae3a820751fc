import { loginProblem, setToken } from "./api";
import { usePoll } from "./live";
import { isLogoutPending } from "./logout";
import type { Issuer } from "./oidc";
import { Problem } from "./parts";

export function Login() {
  const issuers = usePoll<Issuer[]>("issuers", 60000).data ?? [];
  const logInAt = (issuer: Issuer) =>
    import("./oidc").then((oidc) => oidc.beginLogin(issuer)).catch((error) => (loginProblem.value = `${issuer.url}: ${error.message}`));
  const submit = (event: Event) => {
    event.preventDefault();
    setToken(String(new FormData(event.target as HTMLFormElement).get("token")).trim());
  };
  return (
    <main class="login card">
      <h1>Log in to Kontiki</h1>
      <Problem text={loginProblem.value} />
      {isLogoutPending.value && (
        <p class="health warn" role="status">
          This browser is logged out. The master has not confirmed the end of the session yet; this page goes on asking it.
        </p>
      )}
      {issuers.map((issuer) => (
        <button class="primary" onClick={() => logInAt(issuer)}>
          Log in at {new URL(issuer.url).host}
        </button>
      ))}
      <p>
        With a kubeconfig, <code>kontiki dashboard</code> opens this page logged in.
      </p>
      <form onSubmit={submit}>
        <label>
          Or with a token <input name="token" type="password" required autocomplete="off" pattern="\s*[!-~]+\s*" />
        </label>
        <button>Log in</button>
      </form>
    </main>
  );
}
