// The login at an OpenID Connect issuer: the authorization code flow with PKCE, as a public client.

import { OidcClient, WebStorageStateStore } from "oidc-client-ts";
import { setToken } from "./api";

export interface Issuer {
  url: string;
  clientID: string;
}

function client({ url, clientID }: Issuer) {
  const stateStore = new WebStorageStateStore({ store: sessionStorage });
  return new OidcClient({ authority: url, client_id: clientID, redirect_uri: location.origin + location.pathname, stateStore });
}

export async function beginLogin(issuer: Issuer) {
  sessionStorage.setItem("issuer", JSON.stringify(issuer));
  const oidc = client(issuer);
  const supported = (await oidc.metadataService.getMetadata()).scopes_supported ?? ["email", "profile"];
  const scope = ["openid", ...["email", "profile", "groups"].filter((name) => supported.includes(name))].join(" ");
  location.assign((await oidc.createSigninRequest({ scope, nonce: crypto.randomUUID(), state: location.hash })).url);
}

export async function finishLogin() {
  const address = location.href;
  history.replaceState(null, "", location.pathname);
  const response = await client(JSON.parse(sessionStorage.getItem("issuer") ?? "{}")).processSigninResponse(address);
  setToken(response.id_token ?? null);
  location.hash = response.userState as string;
}
