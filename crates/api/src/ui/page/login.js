// @ts-check
/** Sends name and password, and goes on to the screen that was asked for. */
const form = /** @type {HTMLFormElement} */ (document.querySelector('form'));
const alert = /** @type {HTMLElement} */ (form.querySelector('[role=alert]'));

/** The screen behind `next=`. An address elsewhere is none. */
function next() {
  const to = new URL(location.search.replace('?next=', '') || '/', location.origin);
  return to.origin === location.origin ? to.href : '/';
}

form.addEventListener('submit', async (event) => {
  event.preventDefault();
  const body = JSON.stringify(Object.fromEntries(new FormData(form)));
  const headers = { 'Content-Type': 'application/json' };
  try {
    const answer = await fetch('/api/v1/login', { method: 'POST', headers, body });
    if (answer.ok) return location.replace(next());
    alert.textContent = (await answer.json()).detail;
  } catch {
    alert.textContent = 'This machine does not answer. Try another one of the cluster.';
  }
});

/** Somebody else who may know them. */
const other = /** @type {HTMLButtonElement} */ (document.getElementById('provider'));
const { provider } = await (await fetch('/api/v1/login')).json();
if (provider) {
  [other.textContent, other.hidden] = [`Sign in with ${provider}`, false];
  other.onclick = () => location.assign('/api/v1/login/provider');
}
