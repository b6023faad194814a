import { h, lines } from './charts.js';
import { modelPage, modelsPage, tablePage, tensorPage } from './models.js';
import { ask, bytes, change, confirmed, count, meter, named, notice, number, span, table, text, tile } from './parts.js';
import { trainingPage } from './training.js';

const main = document.getElementById('main');
const state = document.getElementById('state');
const looks = []; // at the cluster: time, bytes pulled and pushed so far, in memory and on disk
let shown = 0; // counts pages, so that an answer to a former one is dropped

/** Replicas that a shard is to have: one until there are servers enough for all. */
const wanted = (map, shard) => (shard.replicas.length <= 1 && map.servers.length - map.draining.length < map.replication ? 1 : map.replication);

/** Replicas of a shard that work, and vote by their own logs. */
const live = (servers, shard) => Object.entries(servers).filter(([id, server]) =>
  server.replicas.some((one) => one.shard === shard.shard && one.role !== 'failed' && one.members.includes(id))).length;

/** What is wrong, for people; as `tensorhold status` judges it. */
function problems({ map, servers }) {
  const leader = servers[map.catalog_leader];
  const list = map.servers.filter((server) => !servers[server.id]).map((server) => `server ${server.id} (${server.address}) does not answer`);
  for (const [id, cause] of Object.entries(leader?.unreachable ?? {})) list.push(`server ${id} can't be reached by the others: ${cause}`);
  for (const [id, server] of Object.entries(servers)) if (server.disk_full) list.push(`server ${id} refuses writes: its disk is full`);
  const without = map.shards.filter((shard) => !shard.leader).map((shard) => shard.shard);
  if (without.length) list.push(`shards without a leader: ${without.join(', ')}`);
  const few = map.shards.filter((shard) => live(servers, shard) < wanted(map, shard)).map((shard) => shard.shard);
  if (few.length) list.push(`shards with too few replicas: ${few.join(', ')}`);
  for (const server of Object.values(servers)) for (const replica of server.replicas) if (replica.difference) list.push(`shard ${replica.shard}: replicas differ: ${replica.difference}`);
  if (!map.catalog_leader) list.push('the catalog has no leader');
  for (const [id, server] of Object.entries(servers)) if (server.not_ready.length) list.push(`server ${id} is not ready: ${server.not_ready.join('; ')}`);
  return list;
}

async function clusterPage() {
  const cluster = await ask('cluster');
  const { map, servers } = cluster;
  const all = Object.values(servers);
  const sum = (...fields) => all.reduce((total, server) => total + fields.reduce((own, field) => own + Number(server[field]), 0), 0);
  const memory = sum('memory_tier_bytes'), disk = sum('rocksdb_bytes', 'log_bytes');
  looks.push([Number(cluster.unix_ms), sum('pulled_bytes'), sum('pushed_bytes'), memory, disk]);
  if (looks.length > 300) looks.shift();
  const rate = (column) => looks.slice(1).map((look, i) => [look[0], Math.max(0, (look[column] - looks[i][column]) / ((look[0] - looks[i][0]) / 1000))]);
  const level = (column) => looks.map((look) => [look[0], look[column]]);
  const time = (at) => new Date(at).toLocaleTimeString();
  const wrong = problems(cluster);
  const work = servers[map.catalog_leader]?.controller_work ?? [];
  const saved = sum('pushed_decoded_bytes') - sum('pushed_bytes');
  return [
    h('h1', {}, 'Cluster ', h('span', { class: 'quiet' }, map.cluster_id)),
    wrong.map(notice),
    h('div', { class: 'tiles' },
      tile('state', wrong.length ? 'needs help' : 'healthy', wrong.length ? 'bad' : 'good'),
      tile('servers', `${all.length} of ${map.servers.length}`, all.length < map.servers.length ? 'bad' : ''),
      tile('blocks in memory', bytes(memory)), tile('on disk', bytes(disk)), tile('saved by codecs', bytes(Math.max(0, saved)))),
    h('div', { class: 'charts' },
      lines('Traffic', [{ name: 'pulled', points: rate(1) }, { name: 'pushed', points: rate(2) }], time, (value) => `${bytes(value)}/s`, { binary: true }),
      lines('Memory and disk', [{ name: 'blocks in memory', points: level(3) }, { name: 'on disk', points: level(4) }], time, bytes, { binary: true })),
    h('h2', {}, 'Servers'),
    table([named('server'), text('state'), number('shards led', 'wide'), text('memory'), number('process', 'wide'), number('on disk', 'wide'), number('disk free'), number('up', 'wide'), text('')],
      map.servers.map((server) => serverRow(server, cluster))),
    h('h2', {}, 'Shards'),
    shards(map),
    h('h2', {}, 'In progress'),
    work.length ? work.map((line) => h('p', {}, line)) : h('p', { class: 'quiet' }, 'Nothing is moved or freed.'),
  ];
}

function serverRow(server, { map, servers, operates }) {
  const status = servers[server.id], drains = map.draining.includes(server.id);
  const name = [h('span', {}, server.address), ' ', h('span', { class: 'quiet' }, server.id)];
  if (!status) return [name, h('span', { class: 'bad' }, 'down'), '', '', '', '', '', '', ''];
  return [name, drains ? 'draining' : 'up', count(map.shards.filter((shard) => shard.leader === server.id).length),
    meter(status.memory_tier_bytes, status.memory_tier_budget), bytes(status.resident_bytes), bytes(Number(status.rocksdb_bytes) + Number(status.log_bytes)),
    bytes(status.disk_free_bytes), span(status.uptime_seconds),
    map.servers.length < 2 || !operates ? '' : drains
      ? h('button', { onclick: () => change({ action: 'stay', server: server.id }) }, 'Keep')
      : h('button', { onclick: () => confirmed('Drain', 'Its replicas move to the other servers.', server.id, { action: 'drain', server: server.id }) }, 'Drain')];
}

/** A row for each server with its shards: those that it leads are filled. */
function shards(map) {
  const few = (shard) => (shard.leader ? shard.replicas.length < wanted(map, shard) ? 'less' : '' : 'none');
  const rows = map.servers.map((server) => [server.address, h('ul', { class: 'shards' },
    map.shards.filter((shard) => shard.replicas.includes(server.id)).map((shard) => h('li', {
      class: `${shard.leader === server.id ? 'leads' : ''} ${few(shard)}`,
      title: `shard ${shard.shard}: ${shard.leader === server.id ? 'leader' : 'follower'}, ${shard.replicas.length} of ${wanted(map, shard)} replicas`,
    }, shard.shard)))]);
  return [table([named('server'), text('replicas')], rows), h('p', { class: 'quiet' }, 'Filled: the server leads the shard.')];
}

// The way between pages

const PAGES = { '': [clusterPage, 2], models: [modelsPage, 0], model: [modelPage, 0], tensor: [tensorPage, 0], table: [tablePage, 0], training: [trainingPage, 3] };
let next = 0;

async function show(again = false) {
  clearTimeout(next);
  const look = ++shown;
  const [kind, ...names] = location.hash.replace(/^#\/?/, '').split('/').map(decodeURIComponent);
  const [page, seconds] = PAGES[kind] ?? PAGES[''];
  for (const one of document.querySelectorAll('nav a')) {
    const own = one.getAttribute('href').slice(2);
    if (own === kind || (own === 'models' && ['model', 'tensor', 'table'].includes(kind))) one.setAttribute('aria-current', 'page');
    else one.removeAttribute('aria-current');
  }
  if (!again) main.replaceChildren(h('p', { class: 'quiet' }, 'Loading…'));
  try {
    const content = await page(...names);
    if (look !== shown) return;
    const focus = again ? document.activeElement?.textContent : null;
    main.replaceChildren(...content.flat(Infinity).filter(Boolean));
    if (focus) [...main.querySelectorAll('button, a')].find((one) => one.textContent === focus)?.focus({ preventScroll: true });
    state.textContent = '';
    document.title = `${main.querySelector('h1')?.textContent ?? ''} · Tensorhold`;
  } catch (error) {
    if (look !== shown) return;
    if (again) state.textContent = 'no answer; trying again';
    else main.replaceChildren(notice(error instanceof TypeError ? 'The server does not answer.' : error.message));
  }
  if (seconds || state.textContent || main.querySelector('.notice[role=alert]:only-child')) next = setTimeout(() => { if (document.querySelector('dialog')) show.later(); else show(true); }, 1000 * (seconds || 3));
}
show.later = () => { next = setTimeout(() => show(true), 1000); };

addEventListener('changed', () => show());
addEventListener('hashchange', () => { show(); main.focus({ preventScroll: true }); });
document.querySelector('.skip').addEventListener('click', (event) => { event.preventDefault(); main.focus(); });
show();
