'use strict';
// The state of the cluster: nodes, problems, events, topics and groups.

// ---- nodes and problems ----

async function pollNode(id, down) {
  const node = state.nodes.get(id) ?? {after: 0, since: 0, samples: new Map()};
  state.nodes.set(id, having(node, {down, error: down ? null : node.error}));
  if (down) return;
  try {
    const first = !node.answer, options = first || !node.options && state.turn % (10 * SLOW) === 0;
    const answer = await ask('node', {node: id, after: node.after, since: node.since, options: +options});
    if (!first && answer.started_us !== node.answer.started_us) { // another process counts from 1
      having(node, {answer: null, after: 0, since: 0});
      return;
    }
    const ready = answer.events.find(([, line]) => line.event === 'ready')?.[0] ?? 0, known = new Set(state.lines.map(({key}) => key));
    const lines = answer.events.map(([number, line]) =>
      ({key: `${answer.id} ${number} ${line.time}`, node: answer.id, starting: number < ready, ms: Date.parse(line.time), line}));
    state.lines = [...state.lines, ...lines.filter(({key}) => !known.has(key))].sort((x, y) => x.ms - y.ms).slice(-ROWS_MAX);
    for (const [, s, input, out, zeros, ...latency] of answer.samples) node.samples.set(s, {in: input, out, latency: [...Array(zeros).fill(0), ...latency]});
    node.samples = new Map([...node.samples].slice(-SAMPLES));
    having(node, {answer, error: null, options: options ? answer.options : node.options,
      after: answer.events.at(-1)?.[0] ?? node.after, since: answer.samples.at(-1)?.[0] ?? node.since});
    if (first || state.turn % (5 * SLOW) === 0) node.plugins = (await ask('plugins', {node: id}).catch(() => node)).plugins;
  } catch (error) {
    if (!error.unanswered) node.error = error.message; // behind a load balancer, another node may have failed
  }
}

async function pollCluster() {
  try {
    await pollSession();
    if (session.isLocked) return;

    // Each refused request would be a line in the audit log.
    state.denied = !may('describe cluster');
    if (state.denied) return;

    state.cluster = await ask('cluster');
    state.nodes.delete('');
  } catch (error) {
    state.denied = error.status === 403;
    if (state.denied || session.isLocked) return;
    await pollNode(''); // this node may know why
    throw error;
  }
  const {id, nodes, leaderless, under_replicated: behindSome} = state.cluster;
  say($('cluster'), id ? `cluster ${id.slice(0, 8)}` : '');
  await Promise.all(nodes.map(node => pollNode(node.id, node.state === 'fenced')));
  state.sick = leaderless + behindSome ? (await ask('topics', {limit: 20, internal: 0}).catch(() => ({topics: []}))).topics : [];
}

// Only a controller notes that a node has failed. Without one, more may be offline than the cluster state says.
const isOutdated = () => state.cluster?.controller < 0;

// The fullest disk: [free, total].
function disk(metrics) {
  return Object.keys(metrics).filter(name => name.startsWith('streamit_disk_total_bytes'))
    .map(name => [metrics[name.replace('total', 'free')], metrics[name]]).filter(([free, total]) => total > 0 && free != null)
    .sort((x, y) => x[0] / x[1] - y[0] / y[1])[0];
}

const NODE_STATES = {up: ['up', 'good'], fenced: ['down', 'bad'], draining: ['draining', 'warn']};

const NODE_COLUMNS = ['Node:nowrap', 'State:nowrap', 'Role:wide', 'gRPC:wide', 'Kafka:wide', 'Leads:n', 'Replicas:n wide', 'In:n', 'Out:n wide', 'p99:n wide',
  'Disk free:n', 'Up:n wide', 'Version:wide'];

function nodeRow(info) {
  const {answer, error, samples, plugins = []} = state.nodes.get(info.id) ?? {};
  const kafka = plugins.filter(one => one.plugin === 'transport_kafka' && one.port).map(one => address({...one, id: info.id}));
  const [word, cls] = error ? ['no answer', 'bad'] : NODE_STATES[info.state] ?? [info.state, 'warn'];
  const live = answer && !error && info.state !== 'fenced', [free, total] = live && disk(answer.metrics) || [];
  const now = live ? [...samples.values()].at(-1) : null;
  const roles = [info.id === state.cluster.controller ? 'controller' : info.voter ? 'voter' : '', isControllerOnly(info.id) ? 'controller-only' : 'broker'];
  return [info.id, [{text: `Node ${info.id}`, href: {node: info.id}}, {text: word, badge: cls, title: error ?? ''}, roles.reverse().filter(Boolean).join(', '),
    {text: address(info), more: info.rack}, kafka.join(', '), figure(info.leads), figure(info.replicas), figure(now?.in, rate), figure(now?.out, rate),
    figure(now && quantile(now.latency, 0.99), time),
    {...figure(total && Math.floor(100 * free / total), n => `${n}%`), more: total && bytes(free), cls: free / total < 0.1 ? 'bad' : ''},
    figure(live ? (answer.now_us - answer.started_us) / 1e6 : null, duration), info.version]];
}

// Critical: something has failed. Warning: it may fail next. Notice: the cluster is healthy all the same.
const CRITICAL = {rank: 0, word: 'Critical', cls: 'bad'}, WARNING = {rank: 1, word: 'Warning', cls: 'warn'}, NOTICE = {rank: 2, word: 'Notice', cls: 'info'};

function severityOf(condition, level) {
  if (level === 'not_ready' || condition === 'offline_partitions') return CRITICAL;
  return ['clock_jumped', 'catching_up', 'restart_needed'].includes(condition) ? NOTICE : WARNING;
}

// "Node 1", or "Nodes 1, 2", as links.
const nodeLinks = ids => ids.length === 1 ? [link(`Node ${ids[0]}`, {node: ids[0]})] : ['Nodes ', ...joined(ids.map(node => link(node, {node})), ', ')];

const forwarderGroup = instance => `streamit.forwarder.${instance}`;

// What the running nodes report about the forwarder with this group, as problems. Lost records do not stop it.
const forwarderProblems = (group, ...ignored) => reportedProblems([...state.nodes.values()].filter(node => !node.down && !node.error),
  (instance, condition) => forwarderGroup(instance) === group && !['forwarder_records_lost', ...ignored].includes(condition));

// Each node counts the records that wait in its own share of the partitions. Their sum is what matters.
function awayText(details) {
  const waiting = /(\d+) records? waits?/, total = sum(details, detail => Number(waiting.exec(detail)?.[1] ?? 0));
  const text = total === 1 ? '1 record waits' : `${count(total)} records wait`;
  return details[0].replace(waiting, text).replace(/ \(after \d+ms in state .*/, '');
}

// A condition's text. A forwarder's dead-letter topic becomes a link.
function conditionParts(text) {
  const found = /^(\d+ records? went to the dead-letter topic )([\w.-]+)(,.*)$/s.exec(text);
  return found ? [found[1], link(found[2], {topic: found[2]}), found[3]] : [text];
}

// The conditions that some nodes report. Equal ones become one problem, and so does the absence of one forwarder's target.
function reportedProblems(nodes, isWanted = () => true) {
  const found = new Map();
  for (const {id, conditions} of nodes.map(node => node?.answer).filter(Boolean)) {
    for (const [instance, condition, level, detail] of conditions.filter(row => isWanted(...row))) {
      const isAway = condition === 'forwarder_away', key = isAway ? instance : detail, {ids = [], details = []} = found.get(key) ?? {};

      // A node may have several forwarders. The group of each shows what waits.
      const source = condition.startsWith('forwarder_') ? [link(instance, {group: forwarderGroup(instance)}), ' on '] : [];
      found.set(key, {severity: severityOf(condition, level), source, isAway, ids: [...ids, id], details: [...details, detail]});
    }
  }
  return Array.from(found.values(), ({severity, source, isAway, ids, details}) =>
    [severity, ...source, ...nodeLinks(ids), ': ', ...conditionParts(inZone(isAway ? awayText(details) : details[0]))]);
}

// The problems, worst first. Each is its severity, followed by texts and links.
function problemsOf(failure) {
  if (failure) return [[CRITICAL, `No data: ${failure}`], ...reportedProblems([state.nodes.get('')])];
  if (state.denied) return [];

  const cluster = state.cluster, list = [];
  const ofTopics = (severity, n, text, column, lead = ': ') => {
    const topics = state.sick.filter(row => row[column] > 0).map(([topic]) => link(topic, {topic, tab: 'partitions'}));
    const named = topics.length ? [lead, ...joined(topics.slice(0, 3), ', ')] : [];
    const more = topics.length > 3 ? [' and ', link('more', {topics: 1, sort: 'state'})] : [];
    if (n > 0) list.push([severity, `${plural(n, 'partition has', 'partitions have')} ${text}`, ...named, ...more, '.']);
  };
  const ofNodes = (severity, nodeState) => {
    const ids = cluster.nodes.filter(node => node.state === nodeState).map(node => node.id);
    if (ids.length) list.push([severity, ...nodeLinks(ids), ` ${ids.length > 1 ? 'are' : 'is'} ${NODE_STATES[nodeState][0]}.`]);
  };

  // Problems of the same severity keep this order.
  if (isOutdated()) list.push([CRITICAL, 'The cluster has no controller. Leaders cannot change until a majority of the voters is up. Any topic may be affected.']);
  ofTopics(CRITICAL, cluster.leaderless, 'no leader, so records can be neither written nor read', 3);
  ofTopics(CRITICAL, cluster.below_min_insync, 'too few replicas in sync for acks=quorum', 4, '. Look at ');
  ofNodes(CRITICAL, 'fenced');

  const running = cluster.nodes.map(({id}) => ({id, ...state.nodes.get(id)})).filter(node => !node.down);
  for (const {id, error} of running.filter(node => node.error)) list.push([CRITICAL, ...nodeLinks([id]), ` does not answer: ${error}`]);
  list.push(...reportedProblems(running.filter(node => !node.error)));

  ofTopics(WARNING, cluster.under_replicated, 'a replica that is not in sync', 4);
  ofNodes(NOTICE, 'draining');
  if (cluster.moving) list.push([NOTICE, link(plural(cluster.moving, 'partition is moving', 'partitions are moving'), {nodes: 1}), '.']);
  return list.sort(([x], [y]) => x.rank - y.rank);
}

// Until the user asks for all, the overview shows the three worst problems, and other pages the worst one.
function showProblems(failure) {
  if (session.isLocked) return;

  const all = problemsOf(failure), limit = state.page?.title ? 1 : 3;
  const lines = all.slice(0, state.allProblems ? ROWS_MAX : limit)
    .map(([{word, cls}, ...parts]) => element('li', '', element('span', `badge ${cls}`, word), element('span', '', ...parts)));
  sync($('problems'), lines.map(li => ({key: li.textContent, li})), ({li}) => li);
  having($('health'), {hidden: !all.length, className: all[0]?.[0].cls ?? ''});
  say(having($('all-problems'), {hidden: all.length <= limit, ariaExpanded: state.allProblems}), state.allProblems ? 'Show less' : `${all.length - limit} more`);

  const list = all.filter(([severity]) => severity !== NOTICE);
  having($('state'), {hidden: state.denied && !failure, className: `badge ${list[0]?.[0].cls ?? 'good'}`});
  say($('state'), list.length ? plural(list.length, 'problem') : 'healthy');
  document.body.classList.toggle('old', !!(failure && state.cluster));
  document.title = `${list.length ? `(${list.length}) ` : ''}${state.page?.title ? `${visible(state.page.title)} – ` : ''}StreamIt`;
}

// ---- events ----

const NEAR_MS = 30000 /* between an incident and its lines */, REPEAT_MS = 300000;
const OF_FAILOVER = /^(metadata_leader|metadata_leadership|metadata_leader_lost|groups_loaded)$/;
const OF_START = /^(node_registered|node_joined|node_unfenced|cluster_joined|recovery_done|metadata_leader|metadata_leadership|metadata_caught_up)$/;

// Merge log lines into events {lines, first: the line that names it}, newest first. The death or the start of a node
// takes the lines that it causes. Other lines merge with their repeats.
function eventsOf(lines) {
  const anchors = lines.filter(({line}) => line.event === 'node_fenced' || line.event === 'ready').map(first => ({first, lines: []}));
  const events = [...anchors], repeats = new Map();
  for (const one of lines) {
    const {event, level, message, node_id: id = one.node} = one.line, kind = `${event} ${level} ${message} ${one.line.operation && one.line.code}`;
    const causes = ({first}) => first === one || (first.line.event === 'ready'
      ? level === 'info' && first.node === (one.starting ? one.node : id) && (one.starting ? first.ms >= one.ms : OF_START.test(event) && Math.abs(one.ms - first.ms) < NEAR_MS)
      : OF_FAILOVER.test(event) && Math.abs(one.ms - first.ms) < NEAR_MS);
    let into = anchors.filter(causes).sort((x, y) => Math.abs(x.first.ms - one.ms) - Math.abs(y.first.ms - one.ms))[0] ?? repeats.get(kind);
    if (!into || (into === repeats.get(kind) && one.ms - into.first.ms > REPEAT_MS)) {
      events.push(into = {lines: []});
      repeats.set(kind, into);
    }
    if (into === repeats.get(kind)) into.first = one;
    into.lines.push(one);
  }
  return events.sort((x, y) => y.first.ms - x.first.ms);
}

// An event has the time of its newest line. So repeats say when they began, and name the newest topics and groups first.
function eventText({first: {node, line}, lines}) {
  const named = (name, make) => [...new Set(name ? lines.map(one => one.line[name]).reverse() : lines.map(one => one.node).sort((x, y) => x - y))]
    .filter(value => value != null && value !== '').map(make);
  const some = (word, links) => links.length ? [` · ${word} `, ...joined(links.slice(0, 3), ', '), links.length > 3 ? ` and ${links.length - 3} more` : ''] : [];
  const controller = lines.filter(one => one.line.event === 'metadata_leadership' && /now/.test(one.line.message)).at(-1);
  if (line.event === 'ready') {
    const joins = lines.some(one => /^node_(joined|unfenced)$/.test(one.line.event));
    return [link(`Node ${node}`, {node}), ` started${joins ? ' and joined the cluster' : ''}.`, joins && controller ? ' It became the controller.' : ''];
  }
  if (line.event !== 'node_fenced') {
    const message = line.event.startsWith('topic_') && line.operation && line.code === 'OK' ? line.event.replace('_', ' ') : inZone(line.message);
    const began = clock(lines[0].ms), since = began === clock(lines.at(-1).ms) ? '' : ` since ${began}`;
    const nodes = state.cluster?.nodes.length > 1 ? named('', id => link(id, {node: id})) : [], own = nodes.length === 1 && message.startsWith('this node ');
    return [...own ? [link(`Node ${node}`, {node}), message.slice(9)] : [capital(message)], element('span', 'dim', lines.length > 1 ? ` (${lines.length} times${since})` : '',
      ...some('topic', named('topic', topic => link(topic, {topic}))), ...some('group', named('group', group => link(group, {group}))),
      ...some('about node', named('node_id', id => id).filter(id => id !== 0 || state.nodes.has(0)).map(id => link(id, {node: id}))), ...some('on node', own ? [] : nodes))];
  }
  // `leaders` has "TOPIC-PARTITION:NEW_LEADER" for the first partitions.
  const leaders = Array.from((line.leaders ?? '').matchAll(/(\S+)-(\d+):(-?\d+)/g));
  const effect = (n, text, rows) => !n ? [] : [` ${plural(n, 'partition')} ${text}`, ...rows.length ? [': '] : [],
    ...rows.slice(0, 4).flatMap(([, topic, partition, to]) => [', ', link(`${topic}-${partition}`, {topic, tab: 'partitions'}), to < 0 ? '' : `\u00a0→\u00a0${to}`]).slice(1),
    rows.length && n > Math.min(4, rows.length) ? ` and ${count(n - Math.min(4, rows.length))} more.` : '.'];
  return [link(`Node ${line.node_id}`, {node: line.node_id}), element('b', 'bad', ' went down'), `: ${line.message.split(':')[0].replace('the process of a node', 'its process').replace('a node', 'it')}.`,
    controller ? ` Node ${controller.node} became the controller.` : '',
    ...effect(line.moved, 'got a new leader', leaders.filter(row => row[3] >= 0)), ...effect(line.leaderless, 'had no leader', leaders.filter(row => row[3] < 0))];
}

function lineText({node, ms, line: {time: at, level, component, event, message, ...fields}}) {
  return `${stamp(ms)} node ${node} ${level} ${event}: ${message}${Object.entries(fields)
    .map(([name, value]) => ` ${name}=${typeof value === 'string' ? value : JSON.stringify(value)}`).join('')}`;
}

// The newest events, of one node if `id` is given. Its method show() draws them.
function eventList(limit, id) {
  const list = having(element('div'), {id: 'events'}), classes = {warn: 'warn', error: 'bad'};
  const [only, label] = checkbox('warnings', 'warnings only', () => {
    remember({warnings: only.checked ? 1 : ''});
    out.show();
  });
  only.checked = !!addressArgs().warnings;

  const out = having(section(limit < ROWS_MAX ? 'Events' : 'Newest first', [label, ...limit < ROWS_MAX ? [having(link('All events', {}), {href: '#events'})] : []], list), {className: 'log', show() {
    const events = eventsOf(state.lines).filter(({first, lines}) => (!only.checked || classes[first.line.level])
      && (id == null || (first.line.event === 'node_fenced' ? first.line.node_id === id : lines.some(one => one.node === id || one.line.node_id === id))));
    const open = new Set(Array.from(list.querySelectorAll('[open]'), details => details.since));
    say(out.note, events.length ? '' : 'There are none.');
    sync(list, events.slice(0, limit).map(event => ({...event, key: `${event.first.key} ${event.lines.length}`})), event => {
      const {ms, line} = event.first, since = event.lines[0].key;
      return having(element('details', '', element('summary', '', element('span', 'dim', clock(ms)),
        element('span', line.event === 'node_fenced' ? '' : classes[line.level], ...eventText(event))),
      element('div', '', element('pre', '', event.lines.map(lineText).join('\n')))), {since, open: open.has(since)});
    });
  }});
  return out;
}

// ---- topics and groups ----

// A topic with all its partitions. Only the leader of a partition knows its offsets; without them it has an `error`.
async function loadTopic(name, signal) {
  const load = async node => {
    const topic = await ask('topic', {name, node}, signal);
    while (topic.partitions.length < topic.count) topic.partitions.push(...(await ask('topic', {name, node, from: topic.partitions.length}, signal)).partitions);
    return topic;
  };
  const topic = await load(), leaders = [...new Set(topic.partitions.map(p => p.leader))];
  const answers = new Map(await Promise.all(leaders.map(async id =>
    [id, id < 0 ? {message: 'no leader'} : id === topic.node ? topic : await load(id).catch(error => error)])));
  return {...topic, partitions: topic.partitions.map(own => {
    const answer = answers.get(own.leader), p = answer.partitions?.[own.id];
    return p?.start >= 0 && p.end >= 0 ? {...own, start: p.start, end: p.end, stable: p.stable >= p.start ? p.stable : p.end, bytes: p.bytes, tiers: p.tiers}
      : {...own, start: 0, end: 0, stable: 0, bytes: 0, error: answer.message ?? 'the leader is not ready'};
  })};
}

// The answers of all leaders to the query `topics`. The first names the others, also to a user who may not list nodes.
async function askLeaders(args) {
  const first = await ask('topics', args);
  const others = await Promise.all(Object.keys(first.other_leaders).map(node => ask('topics', {...args, node}).catch(() => null)));
  return [having(first, {lacksLeader: others.includes(null)}), ...others.filter(Boolean)];
}

// Add up the answers of the nodes to the query `topics`. `known` counts the partitions that are in the totals.
function topicsOf(answers) {
  const topics = new Map(answers[0].topics.map(([name, partitions, replication, leaderless, lagging]) =>
    [name, {name, partitions, replication, leaderless, lagging, known: 0, records: 0, size: 0, ends: 0}]));

  for (const [name, , , , , ...own] of answers.flatMap(answer => answer.topics)) {
    const topic = topics.get(name);
    if (!topic) continue;
    ['known', 'records', 'size', 'ends'].forEach((field, i) => { topic[field] += own[i] ?? 0; });
    topic.cleanup ??= own[4];
  }

  // Without a controller, a dead node stays the leader of its partitions.
  for (const topic of answers[0].lacksLeader ? topics.values() : []) topic.silent = Math.max(0, topic.partitions - topic.leaderless - topic.known);
  return topics;
}

// @return a function (slow, args) that loads {count, found, topics}, or returns null if the last result still holds.
// From the second result on, a topic has `perS`: its new records per second.
function topicLoader(askNodes = askLeaders) {
  let before = new Map(), beforeMs = 0, lastKey, loads = 0, asked = 0, restsUntil = 0;

  return async (slow, args) => {
    // The size of each topic costs a request. So a long list rests, unless the cluster or the search has changed.
    const {partitions, leaderless, under_replicated: lagging} = state.cluster ?? {};
    const key = `${query(args)} ${partitions} ${!leaderless} ${!lagging} ${isOutdated()}`;
    const isDue = (slow || loads < 2) && performance.now() >= restsUntil;
    if (key === lastKey && !isDue) return null;

    const number = ++asked, answers = await askNodes({...args, sizes: 1});
    if (number !== asked) return null;

    const topics = topicsOf(answers), now = performance.now();
    for (const topic of topics.values()) {
      const old = before.get(topic.name);
      if (!topic.known || old?.known !== topic.known) continue;
      topic.perS = now - beforeMs < 1000 ? old.perS : Math.max(0, topic.ends - old.ends) * 1000 / (now - beforeMs);
    }

    loads = key === lastKey ? loads + 1 : 1;
    [before, beforeMs, lastKey] = [topics, now, key];
    restsUntil = now + (loads > 1 ? 30 * topics.size : 1000);
    if (answers.some(answer => answer.throttled)) restsUntil = now + 60000;
    return {...answers[0], topics: [...topics.values()]};
  };
}

// Add a sample to the lag of a group, unless the last one is recent. @return those of the last 15 minutes
function sampleLag(group, records, topic = '') {
  const key = `${topic}/${group}`, now = Math.round(Date.now() / 1000);
  const samples = (state.lags.get(key) ?? []).filter(([s]) => s <= now && s > now - SAMPLES * SAMPLE_S);
  if (!samples.length || now - samples.at(-1)[0] >= SAMPLE_S) samples.push([now, records]);

  // A map keeps the order of insertion, so its first group has not been seen for the longest time.
  state.lags.delete(key);
  state.lags.set(key, samples);
  if (state.lags.size > 10 * ROWS_MAX) state.lags.delete(state.lags.keys().next().value);
  return samples;
}

// All groups, or the readers of args.topic: {found, groups}. They are sorted by lag, but those that are behind although
// they have members come first. A group is {name, word, members, isQueue, isBehind, keepsRebalancing}, and has `lag`
// [records, seconds] and its `samples` if it is known. With `isPartial`, the lag leaves partitions out, and has no samples.
// Without args.match, `mayDelete` is set only for the first such group of each node.
async function loadGroups(args = {}) {
  const answers = state.denied ? await askCoordinators(args) : await askAll('groups', args), groups = new Map();

  for (const answer of answers) {
    const lags = new Map(Object.entries(answer.lag));
    for (const [name, word, members, keepsRebalancing] of answer.groups) {
      const lag = lags.get(name), isPartial = lag?.[1] < 0, samples = lag && !isPartial ? sampleLag(name, lag[0], args.topic) : [];
      groups.set(name, {name, word, members, isQueue: answer.queues?.includes(name), mayDelete: answer.deletable?.includes(name),
        keepsRebalancing, lag, isPartial, samples, isBehind: lag?.[0] > 0 && (!members || lag[1] >= BEHIND_S || isPartial || forwarderProblems(name, 'forwarder_dead_letters').length > 0)});
    }
  }

  const records = group => group.lag?.[0] ?? 0, isUrgent = group => group.members > 0 && group.isBehind;
  return {found: groups.size + sum(answers, answer => answer.count - answer.groups.length), warning: warningOf(answers),
    groups: [...groups.values()].sort((x, y) => isUrgent(y) - isUrgent(x) || records(y) - records(x) || !x.members - !y.members || collator.compare(x.name, y.name))};
}

// A sentence if the answers of the nodes may lack items, or else ''.
function warningOf(answers) {
  const reason = answers.find(answer => answer.incomplete)?.incomplete;
  return reason ? `The list may be incomplete: ${reason}. ` : '';
}

// A user who may not list the nodes finds the coordinators one by one: each names the next.
async function askCoordinators(args, what = 'groups') {
  const first = await ask(what, args), answers = new Map();
  for (let node = first.next_node; node >= 0 && !answers.has(node); node = answers.get(node).next_node) {
    const answer = await ask(what, {...args, node}).catch(error => { first.incomplete ??= `node ${node}: ${error.message}`; });
    if (!answer) return [first, ...answers.values()];
    answers.set(node, answer);
  }
  return answers.size ? [...answers.values()] : [first];
}

// The transactions of all nodes, oldest first: {found, warning, rows}. transactions.c describes a row.
async function loadTransactions() {
  const answers = state.denied ? await askCoordinators({}, 'transactions') : await askAll('transactions', {});
  return {found: sum(answers, answer => answer.found), warning: warningOf(answers), rows: answers.flatMap(answer => answer.rows).sort((x, y) => y[0] - x[0])};
}

// Show why groups fall behind, in the words of programs/cli/lag.c. `groups` are answers to the query `group`.
async function showCauses(box, groups, limit) {
  const open = groups.some(group => group.waits?.length) ? (await loadTransactions().catch(() => ({rows: []}))).rows : [];
  const ofWait = ({ahead, producer, ms, topic, partition, offset, partitions}) => {
    const [age = 0, id] = open.find(row => row[3] === producer) ?? [];
    return [ahead ? ' has not committed up to ' : ' waits for ', ...id ? ['the open transaction ', link(id, {transactions: 1})] : ['an open transaction'],
      `, which began ${duration(Math.max(ms, age) / 1000)} ago and `,
      !partitions ? 'has uncommitted offsets of the group.' : `blocks ${topic}-${partition} from offset ${offset}${partitions > 1 ? `, and ${plural(partitions - 1, 'more partition')}` : ''}.`];
  };
  const ofRebalances = ([n, first, last, departure]) =>
    [` rebalances again and again: ${count(n)} times in ${duration(first / 1000)}, last ${duration(last / 1000)} ago.`, departure && ` Most recently, ${departure}.`];
  const lines = groups.flatMap(({name, waits = [], rebalances, awaited}) => [...waits.map(ofWait), ...rebalances ? [ofRebalances(rebalances)] : [],
    ...awaited ? [[` cannot finish its rebalance: ${awaited}.`]] : []]
    .map(parts => element('p', 'notice', 'Group ', link(name, {group: name}), ...parts)));
  sync(box, lines.slice(0, limit).map(p => ({key: p.textContent, p})), ({p}) => p);
}

// Describe the five groups that most likely have a cause of lag. A group without commits has no known lag.
async function describeSuspects(groups) {
  const behindS = group => group.lag?.[1] ?? 0, answers = [];
  const suspects = groups.filter(group => group.keepsRebalancing || behindS(group) >= 5 || group.members && (!group.lag || group.isPartial))
    .sort((x, y) => !x.keepsRebalancing - !y.keepsRebalancing || !x.members - !y.members || behindS(y) - behindS(x));
  for (const {name} of suspects.slice(0, 5)) answers.push(await ask('group', {name}).catch(() => null));
  return answers.filter(Boolean).map(answer => ({...answer, waits: answer.waits?.filter(wait => !wait.ahead)}));
}

// The records that a group has yet to finish in a partition. The broker counts those of a queue.
function lagOf([, , offset, end, , , start, queue]) {
  if (offset < 0 || end < 0) return null;
  if (queue) return queue[3] >= 0 ? queue[3] : null;
  return Math.max(0, end - Math.max(offset, start));
}
