// The pages of models, tensors and tables.

import { h, histogram, lines } from './charts.js';
import { ask, bytes, change, clock, confirmed, count, figure, link, named, notice, number, table, text, tile, wide } from './parts.js';
import { workersOf } from './training.js';

let alone = null; // what deleting each model would free, by id, once it was measured

/** A page of the list at a time: there may be very many. */
export async function modelsPage() {
  const heading = h('h1', {}, 'Models'), list = h('div', {});
  let asked = 0, from = 0, wait = 0;
  const load = async (first) => {
    const turn = ++asked;
    from = first;
    try {
      const page = await ask('models', { search: filter.value.trim(), from });
      if (turn === asked) draw(page);
    } catch (error) {
      list.replaceChildren(notice(error.message));
    }
  };
  const draw = (page) => {
    const rows = page.models.map((model) => [
      [model.depth ? h('span', { class: 'quiet' }, `${'\u2003'.repeat(Math.min(model.depth, 6) - 1)}└ `) : null, link(model.name, 'model', model.name),
        model.base && !model.depth ? h('span', { class: 'quiet' }, ` fork of ${model.base}`) : null],
      model.elements ? count(model.elements) : '', count(model.parameters), model.elements ? bytes(model.bytes) : 'table', alone ? bytes(alone[model.id] ?? 0) : '']);
    const last = page.from + page.models.length;
    const step = (title, to, off) => h('button', { disabled: off, onclick: () => { load(to); scrollTo(0, 0); } }, title);
    heading.textContent = `${count(page.all)} ${page.all === 1 ? 'model' : 'models'}`;
    list.replaceChildren(
      page.all || filter.value ? table([named('model'), number('elements', 'wide'), number('tensors', 'wide'), number('size'), number(alone ? 'its own' : '')], rows, 'No name contains this.')
        : h('p', { class: 'quiet' }, 'There are no models yet. This loads one: ', h('code', {}, 'tensorhold load bert.safetensors --name bert')),
      page.found > page.page ? h('div', { class: 'row' },
        step('Back', page.from - page.page, page.from === 0), h('span', { role: 'status' }, `${count(page.from + 1)} to ${count(last)} of ${count(page.found)}`), step('Next', last, last >= page.found)) : '');
  };
  const filter = h('input', { type: 'search', 'aria-label': 'Search by name', placeholder: 'Search by name', oninput: () => {
    clearTimeout(wait);
    wait = setTimeout(() => load(0), 150);
  } });
  const measure = measuring('Measure what each takes alone', {}, (shared) => {
    alone = shared.alone;
    load(from);
    return `${bytes(shared.stored)} are stored, blocks that models share once`;
  });
  await load(0);
  return [heading, h('div', { class: 'row' }, filter, measure), list];
}

/** A button that looks through everything that is stored, which may take a while. */
function measuring(title, parameters, done) {
  const button = h('button', { onclick: async () => {
    button.disabled = true;
    button.textContent = 'Measuring…';
    try {
      button.textContent = done(await ask('sharing', parameters));
    } catch (error) {
      button.textContent = error.message;
    }
  } }, title);
  return button;
}

export async function modelPage(name) {
  const [model, training] = await Promise.all([ask('model', { model: name }), ask('training')]);
  const { about, base, forks } = model;
  const hyper = Object.entries(about.optimizer?.hyper ?? {}).filter(([, value]) => value).map(([key, value]) => `${key} ${figure(value)}`).join(', ');
  const workers = workersOf(model.id, training);
  return [
    h('h1', {}, name),
    h('p', { class: 'quiet' }, [
      about.consistency, about.durability.toLowerCase(), about.workers ? `${about.workers} ranks` : null,
      about.optimizer?.kind ? `${about.optimizer.kind}${hyper ? ` (${hyper})` : ''}` : null].filter(Boolean).join(' · ')),
    base ? h('p', {}, 'fork of ', link(base.version ? `${base.name}@${base.version}` : base.name, 'model', base.name)) : null,
    workers ? [h('h2', {}, 'Workers'), workers] : null,
    h('h2', {}, 'Versions'),
    versionsOf(name, model, forks),
    model.manages ? sealing(name) : null,
    h('h2', {}, 'Tensors'),
    tensorsOf(name, model),
    model.manages ? [h('h2', {}, 'Delete'),
      h('button', { class: 'danger', onclick: () => confirmed('Delete', 'The model and all its versions are deleted.', name, { action: 'delete', model: name }, () => { location.hash = '#/models'; }) }, 'Delete the model')] : null,
  ];
}

/** Versions, latest first, with the forks that stand on each. */
function versionsOf(name, model, forks) {
  if (!model.versions.length) return h('p', { class: 'quiet' }, 'None is sealed yet. A version is a state that stays as it is, while the model is trained on.');
  const list = h('div', {}), steps = model.versions.some((one) => Number(one.step));
  const draw = (sizes) => list.replaceChildren(table(
    [named('version'), text('sealed'), number(steps ? 'step' : '', 'wide'), number(sizes ? 'its own' : ''), text('')],
    [...model.versions].reverse().map((one) => [
      [one.name, forks.filter((fork) => fork.version === one.id).map((fork) => h('div', {}, h('span', { class: 'quiet' }, '└ '), link(fork.name, 'model', fork.name)))],
      clock(one.sealed_unix_ms), Number(one.step) ? count(one.step) : '', sizes ? bytes(sizes[one.id] ?? 0) : '',
      model.manages ? h('button', { class: 'danger', 'aria-label': `Delete version ${one.name}`, onclick: () => confirmed('Delete', 'The version is deleted.', one.name, { action: 'delete-version', model: name, version: one.name }) }, 'Delete') : ''])));
  draw(null);
  return [list,
    model.versions.length < model.version_count ? h('p', { class: 'quiet' }, `the latest ${count(model.versions.length)} of ${count(model.version_count)}`) : null,
    h('div', { class: 'row' }, measuring('Measure what each takes alone', { model: name }, (shared) => {
      draw(shared.alone);
      return `the present state has ${bytes(shared.alone[0] ?? 0)} of its own; what versions share is stored once`;
    }))];
}

function sealing(name) {
  const version = h('input', { 'aria-label': 'Name of the new version', placeholder: 'name of the new version', required: true });
  return h('form', { class: 'row', onsubmit: (event) => { event.preventDefault(); change({ action: 'seal', model: name, version: version.value }); } }, version, h('button', {}, 'Seal'));
}

function tensorsOf(name, model) {
  const list = h('div', {});
  const draw = (parameters) => list.replaceChildren(
    table([named('name'), text('dtype'), text('shape'), wide('stored as'), number('size')], parameters.map((one) => [
      one.table ? link(one.name, 'table', name, one.name) : one.file ? one.name : link(one.name, 'tensor', name, one.name),
      one.file ? 'file' : one.table ? 'table' : one.dtype, one.file ? '' : one.table ? `rows of ${one.dims.at(-1)}` : one.dims.join(' × ') || 'scalar',
      one.codec, one.table ? '' : bytes(one.bytes)]), 'No name contains this.'),
    parameters.length < model.parameter_count && parameters.length === model.parameters.length ? h('p', { class: 'quiet' }, `the first ${count(parameters.length)} of ${count(model.parameter_count)}: search by name to see others`) : '');
  draw(model.parameters);
  const search = h('input', { type: 'search', 'aria-label': 'Search tensors by name', placeholder: 'Search by name', onchange: async () => {
    try {
      draw((await ask('model', { model: name, filter: search.value, alone: 1 })).parameters);
    } catch (error) {
      list.replaceChildren(notice(error.message));
    }
  } });
  return [model.parameter_count > 20 ? h('div', { class: 'row' }, search) : null, list];
}

export async function tensorPage(model, tensor) {
  const about = await ask('model', { model, filter: tensor, alone: 1 });
  const states = [...about.versions.slice(-6).map((one) => one.name), ''];
  const figures = [];
  for (const version of states) {
    try {
      figures.push({ name: version || 'now', ...(await ask('tensor', { model, tensor, version })) });
    } catch (error) {
      // An earlier commit may lack the tensor or have another dtype, and a version may be deleted meanwhile.
      if (!version || !['PARAMETER_UNKNOWN', 'CODEC_INVALID', 'RevisionNotFound'].includes(error.code)) throw error;
    }
  }
  const one = about.parameters.find((parameter) => parameter.name === tensor);
  const compared = figures.length > 1 ? [figures[0], figures.at(-1)] : figures;
  return [
    h('h1', {}, tensor),
    h('p', {}, 'of ', link(model, 'model', model), one ? `: ${one.dtype} ${one.dims.join(' × ')}, stored as ${one.codec}` : ''),
    h('div', { class: 'charts' }, histogram('share of elements by value', compared, figure),
      figures.length > 1 ? lines('norm (L2) by version', [{ name: 'now', points: figures.map((state, i) => [i, state.norm]) }], (i) => figures[i].name, figure, { fromZero: false }) : null),
    h('h2', {}, 'Figures'),
    table([named('state'), number('norm'), number('mean', 'wide'), number('std'), number('least', 'wide'), number('largest', 'wide'), number('zeros'), number('NaN, infinite', 'wide')], figures.map((state) => [
      state.name, ...['norm', 'mean', 'std', 'min', 'max'].map((key) => (state[key] == null ? '' : figure(state[key]))), `${figure((100 * state.zeros) / state.read)} %`, count(state.nonfinite)])),
    figures[0].read < figures[0].elements ? h('p', { class: 'quiet' }, `of ${count(figures[0].read)} of its ${count(figures[0].elements)} elements`) : null,
    figures.length > 1 ? null : h('p', { class: 'quiet' }, 'Seal versions to see here how it changes.'),
  ];
}

export async function tablePage(model, name) {
  const summary = await ask('table', { model, table: name });
  const powers = (counts) => Object.entries(counts).map(([power, rows]) => [Number(power), Number(rows)]).sort((a, b) => a[0] - b[0]).map(([power, rows]) => [`from ${figure(2 ** power)}`, count(rows)]);
  return [
    h('h1', {}, name),
    h('p', {}, 'table of ', link(model, 'model', model)),
    h('div', { class: 'tiles' }, tile('rows', count(summary.rows)), tile('without a step', count(summary.no_steps)), tile('all zeros', count(summary.zero)), tile('NaN, infinite', count(summary.nonfinite), Number(summary.nonfinite) ? 'bad' : '')),
    h('h2', {}, 'Rows by the norm of their weights'), table([text('norm'), number('rows')], powers(summary.norms), 'No row has weights.'),
    h('h2', {}, 'Rows by their steps'), table([text('steps'), number('rows')], powers(summary.steps), 'No row was trained yet.'),
  ];
}
