// The connection to the server: the login, and one stream of events that resumes by itself.
// It uses fetch, because EventSource cannot send the session in a header.

const SESSION = "quorate-session";
const RETRY_MS = 1000;
const SILENCE_MS = 5000; // without an event, before the stream counts as broken

// Read once: another tab may log in to another cluster on the same port, which this tab must not show under its own label.
let session = localStorage.getItem(SESSION);

export class Refused extends Error {}

/** Fetch with the session. With a body, it is a POST. Throws `Refused` for an answer that asking again will not change. */
export async function request(path, { body, headers = {}, signal } = {}) {
  if (session) headers["x-quorate-session"] = session;
  if (body) headers["content-type"] = "application/json";
  const response = await fetch(path, { method: body ? "POST" : "GET", body: body && JSON.stringify(body), headers, signal });
  if (response.ok) return response;
  throw new (response.status < 500 ? Refused : Error)(await response.text());
}

/** Exchange the one-time token of a link for a session. */
export async function logIn(token) {
  ({ session } = await (await request("session", { body: { token } })).json());
  localStorage.setItem(SESSION, session);
}

/** Call `show(document)` for each update of a view, and `broken(error)` while there are none, until `signal` aborts. */
export async function follow(parameters, show, broken, signal) {
  let shown;
  let lastId = "";
  while (!signal.aborted) {
    const silence = new AbortController();
    const wait = () => setTimeout(() => silence.abort(), SILENCE_MS);
    let timer = wait();
    try {
      const options = { headers: { "last-event-id": lastId }, signal: AbortSignal.any([signal, silence.signal]) };
      const response = await request(`events?${parameters}`, options);
      let received = false;
      for await (const { event, id, data } of events(response)) {
        clearTimeout(timer);
        timer = wait();
        shown = event === "snapshot" ? JSON.parse(data) : changed(shown, JSON.parse(data));
        [lastId, received] = [id, true];
        show(shown);
      }
      if (!received) throw new Error("the stream is empty");
    } catch (error) {
      if (signal.aborted) return;
      broken(error);
      if (error instanceof Refused) return;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    } finally {
      clearTimeout(timer);
    }
  }
}

async function* events(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (let part; !(part = await reader.read()).done; ) {
    const blocks = (rest + part.value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) yield Object.fromEntries(block.split("\n").map((line) => line.split(/: (.*)/s, 2)));
  }
}

function changed(shown, changes) {
  const root = { shown };
  for (const [path, value] of changes) {
    const keys = ["shown", ...path];
    const last = keys.pop();
    keys.reduce((part, key) => part[key], root)[last] = value;
  }
  return root.shown;
}
