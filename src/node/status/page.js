// Fetches the page again and changes only what differs, so that what is open or has the focus stays.
const change = (old, now) => {
  if (old.nodeName !== now.nodeName || old.id !== now.id) return old.replaceWith(now);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== now.data) old.data = now.data;
    return;
  }
  for (const {name} of [...old.attributes]) if (!now.hasAttribute(name)) old.removeAttribute(name);
  for (const {name, value} of now.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const before = [...old.childNodes], after = [...now.childNodes];
  after.forEach((node, i) => before[i] ? change(before[i], node) : old.append(node));
  before.slice(after.length).forEach((node) => node.remove());
};
document.documentElement.classList.add('scripted');
document.addEventListener('click', async ({target}) => {
  if (!target.matches('.copy')) return;
  const code = target.previousSibling;
  try {
    await navigator.clipboard.writeText(code.textContent);
  } catch {
    // Browsers have this clipboard only for HTTPS and localhost.
    getSelection().selectAllChildren(code);
    if (!document.execCommand('copy')) return;
  }
  target.classList.add('done');  // until the next update
});
const lost = document.getElementById('lost');
let last = new Date();
const update = async () => {
  if (document.hidden) return;
  try {
    const answer = await fetch(location.pathname, {signal: AbortSignal.timeout(5000)});
    if (!answer.ok) throw answer.status;
    // The style is already here, and the browser would refuse the new nonce.
    const html = (await answer.text()).replace(/<style.*?<\/style>/s, '');
    const next = new DOMParser().parseFromString(html, 'text/html');
    document.title = next.title;
    for (const part of ['link', 'main']) {
      change(document.querySelector(part), next.querySelector(part));
    }
    last = new Date();
    lost.textContent = '';
  } catch {
    const text = `No answer since ${last.toLocaleTimeString()}. This is the state from then.`;
    if (lost.textContent !== text) lost.textContent = text;
  }
};
const repeat = async () => {
  await update();
  setTimeout(repeat, 2000);
};
setTimeout(repeat, 2000);
document.addEventListener('visibilitychange', update);
