// What the pages are made of: numbers in words, requests, dialogs, tables.

import { h } from './charts.js';

// Numbers

export const bytes = (value) => {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
  let number = Number(value), unit = 0;
  while (number >= 1024 && unit < units.length - 1) { number /= 1024; unit++; }
  return `${unit && number < 10 ? number.toFixed(1) : Math.round(number)} ${units[unit]}`;
};
export const count = (value) => Number(value).toLocaleString('en');
export const figure = (value) => (value === 0 ? '0' : Math.abs(value) >= 1e-3 && Math.abs(value) < 1e5 ? String(Number(value.toPrecision(4))) : value.toExponential(2));
export const clock = (milliseconds) => new Date(Number(milliseconds)).toLocaleString();
export const span = (seconds) => (seconds < 120 ? `${Math.round(seconds)} s` : seconds < 7200 ? `${Math.round(seconds / 60)} min` : seconds < 172800 ? `${Math.round(seconds / 3600)} h` : `${Math.round(seconds / 86400)} days`);

// Requests

export async function ask(what, parameters = {}, post = false) {
  const form = new URLSearchParams(parameters);
  const headers = { 'X-Tensorhold-Console': '1' };
  const token = sessionStorage.getItem('token');
  if (token) headers.Authorization = `Bearer ${token}`;
  const response = await fetch(post ? `console/${what}` : `console/${what}?${form}`, {
    method: post ? 'POST' : 'GET', headers, body: post ? form : undefined,
  });
  const answer = await response.json().catch(() => ({ error: `HTTP ${response.status}` }));
  if (response.status === 401 && (await login(answer.error))) return ask(what, parameters, post);
  if (!response.ok) throw Object.assign(new Error(answer.error ?? `HTTP ${response.status}`), { code: response.headers.get('X-Error-Code') });
  return answer;
}

/** Asks for something in a dialog; null if it was closed. */
function dialog(text, label, action, check = () => true, secret = false) {
  return new Promise((resolve) => {
    const input = h('input', { type: secret ? 'password' : 'text', 'aria-label': label, autocomplete: 'off', placeholder: label });
    const go = h('button', { type: 'submit', class: secret ? '' : 'danger' }, action);
    const form = h('form', { method: 'dialog' }, h('p', {}, text), input,
      h('div', { class: 'row' }, go, h('button', { type: 'button', onclick: () => box.close() }, 'Cancel')));
    const box = h('dialog', { 'aria-label': action }, form);
    const update = () => { go.disabled = !check(input.value); };
    input.addEventListener('input', update);
    update();
    form.addEventListener('submit', () => { box.returnValue = 'yes'; });
    box.addEventListener('close', () => { resolve(box.returnValue === 'yes' ? input.value : null); box.remove(); });
    document.body.append(box);
    box.showModal();
  });
}

async function login(why) {
  const token = await dialog(why ?? 'This cluster asks for a token.', 'token', 'Sign in', (text) => /^[!-~]+$/.test(text.trim()), true);
  if (token) sessionStorage.setItem('token', token.trim());
  return Boolean(token);
}

/** Does something after its name was typed. */
export async function confirmed(action, text, name, parameters, after) {
  const typed = await dialog(`${text} Type ${name} to confirm.`, name, action, (value) => value === name);
  if (typed !== null) await change(parameters, after);
}

/** Changes something, then shows the page again. */
export async function change(parameters, after = () => dispatchEvent(new Event('changed'))) {
  try {
    await ask('do', parameters, true);
    after();
  } catch (error) {
    document.getElementById('main').prepend(notice(error.message));
  }
}

// Parts of pages

export function table(heads, rows, empty = 'none') {
  if (rows.length === 0) return h('p', { class: 'quiet' }, empty);
  const cell = (tag, head, content) => h(tag, { class: head.class, scope: tag === 'th' ? 'col' : null }, content);
  return h('div', { class: 'scroll' }, h('table', {},
    h('thead', {}, h('tr', {}, heads.map((head) => cell('th', head, head.text)))),
    h('tbody', {}, rows.map((row) => h('tr', {}, row.map((content, i) => cell('td', heads[i], content)))))));
}
export const text = (title) => ({ text: title });
export const number = (title, more = '') => ({ text: title, class: `n ${more}` });
export const wide = (title) => ({ text: title, class: 'wide' });
export const named = (title) => ({ text: title, class: 'name' });
export const tile = (title, value, kind) => h('div', { class: 'tile' }, h('span', { class: 'quiet' }, title), h('b', { class: kind }, value));
export const link = (name, ...path) => h('a', { href: `#/${path.map(encodeURIComponent).join('/')}` }, name);
export const meter = (value, most) => h('meter', { min: 0, max: Number(most) || 1, high: 0.9 * Number(most), value: Number(value), title: `${bytes(value)} of ${bytes(most)}` });
export const notice = (message) => h('p', { class: 'notice', role: 'alert' }, message);
