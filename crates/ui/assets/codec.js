// The codec server decodes payloads and encodes the input of forms. It is called from the browser, so that the server never sees
// what is inside.
import { keep } from "./switches.js";

const WITHIN_MS = 20_000;
const root = document.documentElement;
const endpoint = root.dataset.codec?.replace(/\/+$/, "");
const form = document.getElementById("codec-form");
const note = document.getElementById("codec-note");
const field = form.elements.endpoint;
field.value = root.dataset.codec || "";
note.textContent = field.value ? "In use." : "None: payloads are shown as they are stored, and input is sent as it is typed.";

form.addEventListener("submit", event => {
  event.preventDefault();
  keep("codec", field.value.trim());
  // The page's policy must allow the new address, so the server has to know it.
  location.reload();
});

const bytes = text => Uint8Array.from(atob(text), letter => letter.charCodeAt(0));
const text = data => new TextDecoder().decode(bytes(data || ""));
const base64 = plain => btoa(Array.from(new TextEncoder().encode(plain), byte => String.fromCharCode(byte)).join(""));

/** Calls `encode` or `decode`, and answers the payloads. */
async function call(method, payloads) {
  const answer = await fetch(`${endpoint}/${method}`, {
    method: "POST",
    credentials: "codecCredentials" in root.dataset ? "include" : "same-origin",
    headers: { "content-type": "application/json", "x-namespace": root.dataset.namespace || "" },
    body: JSON.stringify({ payloads }),
    signal: AbortSignal.timeout(WITHIN_MS),
  });
  if (!answer.ok) throw new Error(`it answered ${answer.status}`);
  const result = (await answer.json())?.payloads;
  if (!Array.isArray(result) || !result.length) throw new Error("its answer has no payloads");
  return result;
}

function readable(payload) {
  const encoding = text(payload.metadata?.encoding);
  if (encoding === "binary/null") return "null";
  if (!encoding.startsWith("json/") && encoding !== "binary/plain") return null;
  const plain = text(payload.data);
  try {
    return JSON.stringify(JSON.parse(plain), null, 2);
  } catch {
    return plain;
  }
}

/** A summary without its quotes, or the current details of a workflow's metadata. */
function written(plain) {
  try {
    const value = JSON.parse(plain);
    return typeof value === "string" ? value : value.currentDetails ?? "none";
  } catch {
    return plain;
  }
}

/** Decodes what is on the page and was not yet. */
export async function decode() {
  const encoded = [...document.querySelectorAll("[data-payload]:not(.asked)")];
  if (!endpoint || !encoded.length) return;
  encoded.forEach(element => element.classList.add("asked"));
  try {
    const payloads = await call("decode", encoded.map(element => JSON.parse(element.dataset.payload)));
    encoded.forEach((element, at) => {
      const plain = payloads[at] && readable(payloads[at]);
      if (plain === null || plain === undefined) return;
      element.textContent = element.matches(".written") ? written(plain) : plain;
      element.classList.add("decoded");
    });
  } catch (error) {
    note.textContent = `The codec server does not help: ${error.message}`;
    encoded.forEach(element => { element.title = note.textContent; });
  }
}

/** What was typed, encoded: nothing, JSON, or else a string. JSON is passed on as text, since parsing rounds large numbers. */
async function encode(typed) {
  let json = typed.trim();
  if (!json) return [];
  try {
    JSON.parse(json);
  } catch {
    json = JSON.stringify(json);
  }
  return call("encode", [{ metadata: { encoding: base64("json/plain") }, data: base64(json) }]);
}

/** The text of an input that a form was drawn with. */
async function decodeInput(encoded) {
  const { payloads } = JSON.parse(encoded);
  if (!payloads?.length) return "";
  const plain = await call("decode", payloads);
  if (plain.length !== 1 || text(plain[0].metadata?.encoding) !== "json/plain") throw new Error("it is not a single JSON value");
  return text(plain[0].data);
}

/** Enables an input field. Its form is sent only once the codec server has encoded the text. */
async function encodeOnSubmit(part) {
  const [area, hidden, hint, alert] = ["textarea", "input", ".muted", "[role=alert]"].map(selector => part.querySelector(selector));
  try {
    hint.textContent = `It is encoded by ${endpoint} before it is sent.`;
    if (hidden.value) area.value = await decodeInput(hidden.value);
  } catch (error) {
    hint.textContent = `The input stays as it is, because the codec server did not decode it: ${error.message}.`;
    return;
  }
  let busy = false;
  let ready = false;
  area.form.addEventListener("submit", async event => {
    if (ready) return;
    event.preventDefault();
    event.stopPropagation();
    if (busy) return;
    busy = true;
    alert.hidden = true;
    try {
      hidden.value = JSON.stringify({ payloads: await encode(area.value) });
      // A form ignores a request to submit while its submit event lasts.
      await new Promise(done => setTimeout(done));
      // Whoever closed the dialog meanwhile does not want it sent.
      if (area.closest("dialog:not(:popover-open)")) return;
      ready = true;
      area.form.requestSubmit();
    } catch (error) {
      alert.textContent = `Nothing was sent, because the codec server did not encode the input: ${error.message}.`;
      alert.hidden = false;
    } finally {
      busy = ready = false;
    }
  });
  area.disabled = false;
}

document.querySelectorAll("[data-encode]").forEach(encodeOnSubmit);
