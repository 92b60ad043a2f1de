'use strict';
// The overview, and the pages that list topics, groups, nodes and clients. pages.js says what a page is.

const OVERVIEW_ROWS = 5;

// ---- topics ----

const TOPIC_COLUMNS = ['Topic:grow', 'Partitions:n wide', 'Replication:n wide', 'Cleanup:nowrap wide', 'Records:n wide', 'Size:n', 'Records/s:n wide', 'State:nowrap'];

function topicState({leaderless, lagging, silent = 0}) {
  if (leaderless || silent) return {text: `${isOutdated() ? '≥ ' : ''}${leaderless + silent} offline`, badge: 'bad', sort: 0};
  if (isOutdated()) return {text: 'not known', badge: 'warn', sort: 1};
  if (lagging) return {text: `${lagging} not in sync`, badge: 'warn', sort: 1};
  return {text: 'ok', badge: 'good', sort: 2};
}

function topicRow(topic) {
  const {name, partitions, known} = topic;
  const total = (value, format) => figure(known ? value : null, n => `${known < partitions ? '≥ ' : ''}${format(n)}`);

  return [name, [{text: name, href: {topic: name}}, figure(partitions), figure(topic.replication), topic.cleanup ?? '',
    total(topic.records, n => `${n && known === partitions && topic.cleanup?.includes('compact') ? '≤ ' : ''}${count(n)}`), total(topic.size, bytes), figure(topic.perS, decimal), topicState(topic)]];
}

function topicsPage(args) {
  const reload = () => refresh(state.page, true);
  const [internal, label] = checkbox('internal', 'Show internal topics', () => {
    remember({internal: internal.checked ? 1 : '', page: ''});
    reload();
  });
  const list = listing('topics', TOPIC_COLUMNS, 'Find a topic', {controls: [label], onFind: reload});
  const load = topicLoader(), cleanUp = having(action('Delete by pattern', 'deleteTopics'), {hidden: true});
  let hasMore = false; // The topics do not fit into one response, so the nodes have to search.

  internal.checked = !!args.internal;
  return {title: 'Topics',
    content: [heading('', 'Topics', action('Create a topic', 'createTopic', {}, 'create topic'), cleanUp), list,
      commands(orButton('Create a topic', 'topic create NAME --partitions 6'))],
    async refresh(slow) {
      const answer = await load(slow, {find: hasMore ? list.wanted() : '', internal: +internal.checked});
      if (!answer) return;

      cleanUp.hidden = !answer.may_delete;
      if (!hasMore && answer.count > ROWS_MAX) {
        hasMore = true;
        if (list.wanted()) return this.refresh(true);
      }

      list.show(answer.topics.sort((x, y) => !x.leaderless - !y.leaderless || collator.compare(x.name, y.name)).map(topicRow), noneOf('topics'),
        answer.found > ROWS_MAX ? `Search to find the other ${count(answer.found - ROWS_MAX)}.` : '');
    }};
}

// ---- groups ----

const GROUP_COLUMNS = ['Group:grow', 'State:nowrap wide', 'Members:n wide', 'Lag:n', 'Behind:n wide', 'Trend:n'];

// The lag is rising or falling if the two halves of the last minute do not overlap. That of a group that keeps up
// only shows how long ago it has committed. A group without members neither keeps up nor is steady.
function trendCell(samples, isBehind, isEmpty) {
  const recent = samples.filter(([s]) => s >= samples.at(-1)[0] - 60).map(([, lag]) => lag);
  const early = recent.slice(0, recent.length / 2), late = recent.slice(early.length);
  const cell = {text: isEmpty ? 'no members' : '', line: sparkPath(samples), cls: 'dim', sort: 0};
  if (!isBehind) return {...cell, text: cell.text || 'keeps up'};
  if (recent.length < 3) return {...cell, text: cell.text || 'behind'};

  const change = recent.at(-1) - recent[0];
  if (Math.min(...late) > Math.max(...early)) return {...cell, text: 'rising', cls: 'warn', sort: change};
  if (Math.max(...late) < Math.min(...early)) return {...cell, text: 'falling', cls: 'good', sort: change};
  return {...cell, text: cell.text || 'steady'};
}

function groupRow({name, word, members, isQueue, lag, isPartial, samples, isBehind}) {
  return [name, [{text: name, href: {group: name}, more: isQueue && 'queue'}, {text: word, badge: {stable: 'good', empty: 'dim'}[word] ?? 'warn'},
    figure(members), lag ? figure(lag[0], n => `${isPartial ? 'at least ' : ''}${count(n)}`) : {text: 'not known', cls: 'dim', sort: -1},
    {...behind(lag?.[1]), ...members ? {} : {cls: 'dim'}}, lag && !isPartial ? trendCell(samples, isBehind, !members) : {text: members ? '' : 'no members', cls: 'dim', sort: 0}]];
}

// A box for up to `limit` causes of lag. Its method show(groups) does not wait, because a leader may hang.
function causeList(limit) {
  let isBusy = false;
  const box = having(element('div'), {id: 'causes', show(groups) {
    if (isBusy) return;
    isBusy = true;
    describeSuspects(groups).then(answers => showCauses(box, answers, limit)).finally(() => { isBusy = false; });
  }});
  return box;
}

function groupsPage() {
  let hasMore = false; // The groups do not fit into one response, so the nodes have to search.
  const list = listing('groups', GROUP_COLUMNS, 'Find a group', {onFind: () => hasMore && refresh(state.page, true)});
  const causes = causeList(OVERVIEW_ROWS), cleanUp = having(action('Delete by pattern', 'deleteGroups'), {hidden: true});

  return {title: 'Groups',
    content: [heading('', 'Groups', cleanUp), causes, list],
    async refresh(slow) {
      if (!slow) return;
      const {found, groups, warning} = await loadGroups({find: hasMore ? list.wanted() : ''});

      cleanUp.hidden = !groups.some(group => group.mayDelete);
      if (!hasMore && found > groups.length) {
        hasMore = true;
        if (list.wanted()) return this.refresh(true);
      }

      list.show(groups.map(groupRow), noneOf('groups'),
        warning + (found > groups.length ? `Search to find the other ${count(found - groups.length)}.` : ''));
      causes.show(groups);
    }};
}

// ---- nodes and moves ----

// The replicas that are being copied, only those to one node if `id` is given. Its method load(slow) draws them.
function moveList(id) {
  const list = table('moves', ['Partition:grow', 'To:nowrap', 'Copied:n wide', 'Size:n wide', 'Progress:n'], {prefix: 'moves.', pageRows: 10});
  let shown; // the number of moving partitions at the last load

  const box = having(section(id == null ? 'Moves' : 'Moves to this node', [], list), {hidden: id != null, async load(slow) {
    const moving = state.cluster.moving;
    if (!slow && moving === shown) return;

    // For this query all nodes measure their replicas, so it is sent only during a move.
    const {copies = [], left_ms: leftMs, message} = moving ? await ask('moves').catch(error => error) : {};
    const wanted = copies.filter(([, , node]) => id == null || node === id);
    box.hidden = id != null && !wanted.length;
    shown = moving;
    say(box.note, moving && id == null ? `${plural(moving, 'partition')}${leftMs ? `, about ${duration(leftMs / 1000)} left` : ''}` : '');

    list.show(wanted.map(([topic, partition, node, copied, size, isPaused]) => {
      const part = size ? Math.min(1, copied / size) : 0;
      const obstacle = state.nodes.get(node)?.down ? 'the node is down' : isPaused && 'paused: no disk space';
      return [`${topic} ${partition} ${node}`, [{text: `${topic}-${partition}`, href: {topic, tab: 'partitions'}}, {text: `Node ${node}`, href: {node}},
        figure(copied, bytes), figure(size, bytes), obstacle ? {text: obstacle, badge: 'warn', sort: -1} : {text: `${Math.floor(100 * part)}%`, part, sort: part}]];
    }), capital(message ?? 'No replicas are being copied.'));
  }});
  return box;
}

function requireCluster() {
  if (state.denied) throw new Error('You may not describe the cluster.');
  if (!state.cluster) throw new Error(state.failure);
}

function nodesPage() {
  const list = listing('nodes', NODE_COLUMNS, 'Find a node', {searched: 5}), moves = moveList();

  return {title: 'Nodes',
    content: [heading('', 'Nodes'), list, moves, commands(['Look for problems', 'doctor'],
      ['Balance replicas (dry run)', 'topic reassign --balance --dry-run'], ['Cancel all moves', 'topic reassign --cancel'])],
    async refresh(slow) {
      requireCluster();
      list.show(state.cluster.nodes.map(nodeRow), 'No nodes.');
      await moves.load(slow);
    }};
}

// ---- clients ----

function clientRow(client) {
  const {id, user, address: host, listener, refusal, refusal_ms: ms} = client;

  return [JSON.stringify([id, user, host, listener]), [id || {text: 'no ID', cls: 'dim'}, user.replace(/^User:/, ''), {text: host, title: listener},
    client.software, figure(client.connections), figure(client.requests, decimal), figure(client.in, rate), figure(client.out, rate),
    figure(client.producers, decimal), {text: refusal, more: refusal && `${duration(ms / 1000)} ago`, cls: 'warn', sort: refusal ? ms : Number.MAX_VALUE}]];
}

function clientsPage() {
  const list = listing('clients', ['Client ID:id', 'User:id wide', 'Address:nowrap wide', 'Software:wide', 'Connections:n wide', 'Requests/s:n', 'In:n', 'Out:n',
    'New producers/s:n wide', 'Last refusal:wide'], 'Find a client, user or address', {searched: 4});

  return {title: 'Clients',
    content: [heading('', 'Clients'), list],
    async refresh(slow) {
      if (!slow) return;
      const {clients, has_more: hasMore, missing_nodes: missing} = await ask('clients');

      const notes = ['Rates cover the last 20 to 30 seconds.'];
      if (hasMore) notes.push('Only the busiest clients are listed.');
      if (missing.length) notes.push(`The clients of node ${missing.join(', ')} are missing.`);
      list.show(clients.map(clientRow), 'No client has sent a request recently.', notes.join(' '));
    }};
}

// ---- the overview ----

// A large figure that links to a page. Its method show(value, note, cls) sets it.
function tile(label, page) {
  const value = element('b', '', '–'), note = element('span', 'dim', '\u00a0');

  return having(element('a', 'tile', element('span', 'dim', label), value, note), {href: `#${page}`, show(text, noteText, cls) {
    say(value, text);
    say(having(note, {className: cls || 'dim'}), noteText);
  }});
}

// The first rows of the list `id`, with the columns of these names.
function excerpt(id, title, columns, names) {
  const indexes = names.map(name => columns.findIndex(column => column.startsWith(`${name}:`)));
  const list = table(id, indexes.map(i => columns[i]), {isSortable: false});

  return having(section(title, [having(link(`All ${id}`, {}), {href: `#${id}`})], list), {show(rows, none) {
    list.show(rows.slice(0, OVERVIEW_ROWS).map(([key, cells]) => [key, indexes.map(i => cells[i])]), none);
  }});
}

function overview() {
  const tiles = {nodes: tile('Nodes', 'nodes'), partitions: tile('Partitions', 'topics&sort=state'), topics: tile('Topics', 'topics'), groups: tile('Groups', 'groups')};
  const topics = excerpt('topics', 'Topics', TOPIC_COLUMNS, ['Topic', 'Size', 'Records/s', 'State']);
  const groups = excerpt('groups', 'Groups', GROUP_COLUMNS, ['Group', 'State', 'Lag', 'Trend']);
  const nodes = excerpt('nodes', 'Nodes', NODE_COLUMNS, ['Node', 'State', 'Kafka', 'Leads', 'Disk free']);
  const load = charts(), events = eventList(4), causes = causeList(2), loadTopics = topicLoader();
  const bottom = element('div', 'pair brief', nodes, events);
  const denied = element('p', 'dim', 'Nodes, charts and events need the permission to describe the cluster.');

  function showCluster({nodes: all, partitions, leaderless, under_replicated: lagging}) {
    const down = all.filter(node => node.state === 'fenced').length, draining = all.filter(node => node.state === 'draining').length;
    const silent = all.filter(node => node.state !== 'fenced' && state.nodes.get(node.id)?.error).length;
    const failed = [down && `${down} down`, silent && `${silent} not answering`].filter(Boolean).join(', ');
    if (failed) tiles.nodes.show(count(all.length), failed, 'bad');
    else tiles.nodes.show(count(all.length), draining ? `${draining} draining` : 'all up', draining ? 'warn' : 'good');

    if (isOutdated()) tiles.partitions.show(count(partitions), leaderless ? `at least ${count(leaderless)} offline` : 'state not known', 'bad');
    else if (leaderless) tiles.partitions.show(count(partitions), `${count(leaderless)} offline`, 'bad');
    else tiles.partitions.show(count(partitions), lagging ? `${count(lagging)} not in sync` : 'all in sync', lagging ? 'warn' : 'good');

    const rank = node => ['fenced', 'draining', 'up'].indexOf(node.state);
    nodes.show([...all].sort((x, y) => rank(x) - rank(y)).map(nodeRow), 'No nodes.');
    load.show(all.map(node => node.id));
  }

  function showTopics(answer) {
    if (!answer) return;
    const all = answer.topics.sort((x, y) => !x.leaderless - !y.leaderless || (y.perS ?? 0) - (x.perS ?? 0) || y.size - x.size);
    const isPartial = all.length < answer.count || all.some(topic => topic.known < topic.partitions);

    tiles.topics.show(count(answer.count), `${isPartial ? '≥ ' : ''}${bytes(sum(all, topic => topic.size))}`);
    say(topics.note, all.length > OVERVIEW_ROWS ? `${all[0].leaderless ? 'offline and ' : ''}busiest of ${count(all.length)}` : '');
    topics.show(all.map(topicRow), noneOf('topics'));
  }

  function showGroups({found, groups: all, warning}) {
    const active = all.filter(group => group.members), late = active.filter(group => group.isBehind).length;

    tiles.groups.show(`${warning ? '≥ ' : ''}${count(found)}`, `${count(active.length)} active${late ? `, ${count(late)} behind` : ''}`, late && 'warn');
    say(groups.note, [all.length > OVERVIEW_ROWS && 'furthest behind', warning && 'incomplete'].filter(Boolean).join(', '));
    groups.show(all.slice(0, OVERVIEW_ROWS).map(groupRow), noneOf('groups'));
    causes.show(all);
  }

  return {
    content: [causes, denied, element('div', 'tiles', ...Object.values(tiles)), load, element('div', 'pair brief', topics, groups), bottom],
    async refresh(slow) {
      denied.hidden = !state.denied;
      tiles.nodes.hidden = tiles.partitions.hidden = load.hidden = bottom.hidden = state.denied;
      if (state.cluster) showCluster(state.cluster);
      events.show();
      await Promise.all([loadTopics(slow, {internal: 0}).then(showTopics), slow && loadGroups().then(showGroups)]);
    }};
}
