// Pointing at an event fills in the dialog that resets or forks.
document.addEventListener("click", event => {
  for (const dialog of ["reset", "fork"]) {
    const button = event.target.closest(`[data-${dialog}]`);
    if (button) document.querySelector(`#${dialog} input[name=event]`).value = button.dataset[dialog];
  }
});

// A form that is on its way is not sent twice.
document.addEventListener("submit", event => {
  if (event.target.method !== "post") return;
  for (const button of event.target.querySelectorAll("button:not([type=button])")) {
    if (button.disabled) continue;
    button.dataset.sent = "";
    setTimeout(() => { button.disabled = true; });
  }
});
// Back from another page, it can be sent again.
addEventListener("pageshow", () => {
  document.querySelectorAll("button[data-sent]").forEach(button => { button.disabled = false; });
});
