// The check boxes of the list of workflows: how many are chosen, and a button that chooses all.
const form = document.getElementById("selection");
const boxes = () => [...form.querySelectorAll("input[type=checkbox]")];

function count() {
  document.getElementById("chosen-count").textContent = `${boxes().filter(box => box.checked).length} chosen`;
}

if (form) {
  const all = document.getElementById("choose-all");
  all.hidden = false;
  all.addEventListener("click", () => {
    boxes().forEach(box => { box.checked = true; });
    count();
  });
  form.addEventListener("change", count);
  // Back from the confirmation, the browser may have restored the choice.
  addEventListener("pageshow", count);
}
