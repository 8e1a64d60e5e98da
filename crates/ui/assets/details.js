// The current details of a run come after its page, since a worker must answer for them.
import { decode } from "./codec.js";

const place = document.getElementById("current");
let shown = "";
let busy = false;
let stale = false;

/** Fetches them again, one request at a time. */
export async function details() {
  stale = true;
  if (!place || busy) return;
  busy = true;
  while (stale) {
    stale = false;
    const fresh = await fetch(place.dataset.source).then(answer => answer.ok && !answer.redirected ? answer.text() : "").catch(() => "");
    if (fresh === shown) continue;
    place.innerHTML = shown = fresh;
    decode();
  }
  busy = false;
}
