// The session. Its token stays in this tab's storage and is sent in a header, which another site cannot do.

const SESSION_KEY = `natsfleet ${location.pathname}`;
let session = JSON.parse(sessionStorage.getItem(SESSION_KEY));
const SESSION_ENDED = "Your session has ended. Log in again.";
const READ_TIMEOUT_MS = 45_000;
const CHANGE_TIMEOUT_MS = 140_000; // A drain may take two minutes.
let whyNoLogin = "";
let hasSessionEnded = false;
// The change whose response was lost: its `text`, and the `key` by which the monitor recognizes a repetition.
let unanswered = null;

const setSession = (opened, { hasEnded = false } = {}) => {
  session = opened;
  hasSessionEnded = hasEnded;
  if (opened) sessionStorage.setItem(SESSION_KEY, JSON.stringify(opened));
  else sessionStorage.removeItem(SESSION_KEY);
  document.dispatchEvent(new Event("session"));
};

const authorization = () => (session ? { Authorization: `Bearer ${session.token}` } : {});

// The monitor no longer knows the token, as after a restart.
const endSession = () => session && setSession(null, { hasEnded: true });

// An error that the monitor has sent. After any other, it is unknown whether the request has arrived.
class Refusal extends Error {
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

const describeFailure = (error) => {
  if (error.name === "TimeoutError") return "the monitor did not answer in time";
  return error instanceof TypeError ? "the connection to the monitor failed" : error.message;
};

// Returns the response, or throws the monitor's error.
const send = async (endpoint, body, { headers: more, signal } = {}) => {
  const headers = { "Content-Type": "application/json", ...authorization(), ...more };
  const response = await fetch(`ui/${endpoint}`, { method: "POST", headers, body: body instanceof File ? body : JSON.stringify(body), signal });
  if (response.status === 401) endSession();
  if (response.ok) return response;
  const { error } = await response.json().catch(() => ({}));
  if (typeof error === "string" && response.status < 500) throw new Refusal(error, response.status);
  if (response.status === 413) throw new Refusal("The request is larger than the proxy allows.", response.status);
  throw new Error(`the monitor or a proxy responded with status ${response.status}`);
};

// The key also protects against the browser, which repeats a request by itself if a reused connection breaks.
const postChange = async (endpoint, body) => {
  const text = JSON.stringify(body);
  const isRepeated = unanswered?.text === text;
  const key = isRepeated ? unanswered.key : crypto.getRandomValues(new Uint32Array(4)).join("-");
  unanswered = null;
  try {
    const options = { headers: { "Idempotency-Key": key }, signal: AbortSignal.timeout(CHANGE_TIMEOUT_MS) };
    return await (await send(endpoint, body, options)).json();
  } catch (error) {
    if (error instanceof Refusal && !(isRepeated && error.status === 401)) throw error;
    unanswered = { text, key };
    if (!session) throw new Error("The outcome is unknown, and the session has ended. Log in again, and look before you repeat it.");
    throw new Error(`The outcome is unknown: ${describeFailure(error)}. Send it again from this dialog, unchanged, to find out. That does not do it twice.`);
  }
};

const post = async (endpoint, body) => {
  if (body.confirmed) return postChange(endpoint, body);
  try {
    return await (await send(endpoint, body, { signal: AbortSignal.timeout(READ_TIMEOUT_MS) })).json();
  } catch (error) {
    throw error instanceof Refusal ? error : new Error(`There is no answer: ${describeFailure(error)}.`);
  }
};

const openSession = async (credentials) =>
  setSession(await post("login", { ...credentials, proof: localStorage.getItem(SESSION_KEY) ?? "" }));

const logIn = () => {
  const readFile = async (event) => {
    event.target.form.elements.creds.value = await event.target.files[0].text();
  };
  const file = html("label", {}, "Or choose the file", html("input", { type: "file", change: readFile }));
  const others = [
    { name: "token", label: "Token", type: "password" },
    { name: "creds", label: "Text of a credentials file, or an nkey seed", is_long: true },
  ];
  const prefix = renderField({ name: "inbox_prefix", label: "Inbox prefix, if the user may not subscribe to _INBOX.>" });
  ask({
    question: "Log in as a NATS user",
    label: "Log in",
    fields: [{ name: "user", label: "User" }, { name: "password", label: "Password", type: "password" }],
    extra: [
      html("details", {}, html("summary", {}, "Token or credentials file"), others.map(renderField), file, prefix),
      html("p", { class: "muted" }, "If the server needs no credentials, open the link in its log once, and then leave everything empty."),
    ],
    submit: openSession,
  });
};

const logOut = () => post("logout", {}).finally(() => setSession(null));

// Exchanges the code of the server's one-time link for a proof that this browser is local, and logs in.
const useLink = async () => {
  const code = new URLSearchParams(location.hash.slice(1)).get("link");
  if (!code) return;
  history.replaceState(null, "", location.pathname + location.search);
  try {
    const { proof, needs_credentials: needsCredentials } = await post("link", { code });
    localStorage.setItem(SESSION_KEY, proof);
    await (needsCredentials ? logIn() : openSession({}).catch(logIn));
  } catch (error) {
    $("done").replaceChildren(html("span", { class: "warning" }, error.message));
  }
};
