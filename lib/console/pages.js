'use strict';
// The pages, their addresses, and the loop that asks the node for data every two seconds.

// ---- pages: each returns {title, content, refresh(slow)} ----

const heading = (kind, name) => element('h1', '', element('span', 'dim', `${kind} `), name);

function overview() {
  const nodes = table('nodes', NODE_COLUMNS), load = charts(), topics = topicList(), list = table('groups', GROUP_COLUMNS), events = eventList(10);
  const nodeBox = section('Nodes', [], nodes), groups = section('Groups', [], list);
  const denied = element('p', 'dim', 'Nodes, charts and events need the permission to describe the cluster.');
  const causes = having(element('div'), {id: 'causes'});
  let explaining; // it may wait for a leader that hangs, so the page does not wait for it
  return {
    content: [causes, denied, nodeBox, load, element('div', 'pair lists', topics, groups), events,
      commands(['Create a topic', 'create-topic --name NAME --partitions 6'], ['Look for problems', 'doctor'])],
    async refresh(slow) {
      denied.hidden = !state.denied;
      nodeBox.hidden = load.hidden = events.hidden = state.denied;
      nodes.show(state.cluster?.nodes.map(nodeRow) ?? [], 'No nodes.');
      load.show(state.cluster?.nodes.map(node => node.id) ?? []);
      events.show();
      await Promise.all([topics.isDue(slow) && topics.load(), slow && loadGroups().then(all => {
        say(groups.note, all.length ? count(all.length) : '');
        list.show(all.slice(0, ROWS_MAX).map(groupRow), 'There are no groups.');
        explaining ??= describeSuspects(all).then(answers => showCauses(causes, answers)).finally(() => { explaining = null; });
      })]);
    }};
}

const SETTING_COLUMNS = ['Setting:name', 'Value:name', 'Set by:nowrap', 'Meaning:wide'];

function settingRow([name, value, source, help]) {
  const meaning = value === '-1' ? 'unlimited' : !(value >= 1000) ? '' : name.endsWith('.ms') ? duration(value / 1000) : name.endsWith('bytes') ? bytes(Number(value)) : '';
  return [name, [name, value > 9e18 ? {text: 'unlimited', title: value} : {text: value, more: meaning && `(${meaning})`},
    {text: source, cls: source === 'default' ? 'dim' : ''}, {text: help, cls: 'dim'}]];
}

function topicPage(args, closed) {
  const {topic, tab = 'records'} = args, name = `--topic ${quoted(topic)}`, summary = element('p', 'dim', '\u00a0');
  const tabs = ['Records', 'Partitions', 'Groups', 'Settings'].map(word =>
    having(link(word, {topic, tab: word === 'Records' ? '' : word.toLowerCase()}), {ariaCurrent: word.toLowerCase() === tab ? 'page' : null}));
  const partitions = table('partitions', ['Partition', 'Leader:nowrap', 'In sync', 'Not in sync', 'Records:n', 'First offset:n wide', 'Next offset:n wide', 'Size:n wide']);
  const settings = table('settings', SETTING_COLUMNS), groups = table('groups', GROUP_COLUMNS);
  const tiers = table('tiers', ['Partition', 'First local offset:n', 'Uploaded up to:n', 'Size in the store:n']), store = having(section('Object store', [], tiers), {hidden: true});
  let loading = loadTopic(topic, closed);
  const content = tab === 'partitions' ? [element('section', '', partitions), store, commands(['Add partitions', `alter-topic ${name} --partitions TOTAL`],
    ['Change replication (dry run)', `reassign ${name} --replication 3 --dry-run`], ['Restore preferred leaders', `elect-leaders ${name}`])]
    : tab === 'groups' ? [section('Groups that read this topic', [], groups), commands(['Read in a group', `consume ${name} --group GROUP`])]
      : tab === 'settings' ? [element('section', '', settings), commands(['Change a setting', `alter-topic ${name} --config SETTING=VALUE`], ['Delete the topic', `delete-topic ${name}`])]
        : [recordList(args, loading, closed), commands(['Send a record', `produce ${name} --key-separator :`, 'echo KEY:VALUE | '],
          ['Print all records', `consume ${name} --from beginning --until-end`], ['Delete old records', `delete-records ${name} --before TIME`])];
  return {title: topic, content: [heading('Topic', topic), summary, element('nav', '', ...tabs), ...content],
    async refresh(slow) {
      if (!slow) return;
      const answer = await (loading ?? loadTopic(topic, closed)).finally(() => { loading = null; }), all = answer.partitions;
      const unknown = all.filter(p => p.error).length, tiered = all.filter(p => p.tiers), isDefault = setting => setting[2] === 'default';
      say(summary, `${plural(answer.count, 'partition')} · replication ${answer.replication} · ${plural(sum(all, p => p.end - p.start), 'record')} · ${
        bytes(sum(all, p => p.bytes))}${tiered.length ? ` local, ${bytes(sum(tiered, p => p.tiers[2]))} in the object store` : ''}${
        unknown ? `, without ${plural(unknown, 'partition')} that cannot be read` : ''}`);
      settings.show(answer.settings.sort((x, y) => isDefault(x) - isDefault(y)).map(settingRow), 'You may not see the settings.');
      if (tab === 'partitions') {
        partitions.show(all.map(p => [p.id, [{text: p.id, href: {topic, partition: p.id}}, p.leader < 0 ? {text: 'none', cls: 'bad'} : {text: `Node ${p.leader}`, href: {node: p.leader}},
          p.isr.sort((x, y) => x - y).join(', '), {text: p.replicas.filter(id => !p.isr.includes(id)).join(', '), cls: 'warn'},
          ...[[p.end - p.start], [p.start, String], [p.end, String], [p.bytes, bytes]].map(([value, format]) => figure(p.error ? null : value, format))]]), 'No partitions.');
        store.hidden = !tiered.length;
        tiers.show(tiered.map(({id, error, tiers: [start, end, size]}) => [id, [id, figure(error ? null : start, String), figure(end, String), figure(size, bytes)]]), 'No partitions.');
      } else if (tab === 'groups') {
        groups.show((await loadGroups({topic})).map(groupRow), 'No group reads this topic.');
      }
    }};
}

function groupPage({group}) {
  const summary = element('p', 'dim', '\u00a0'), actions = element('div'), boxes = element('div', '', section('Partitions', []));
  const causes = having(element('div'), {id: 'causes'}), settings = table('settings', SETTING_COLUMNS);
  let partitions, members, isQueue;
  return {title: group, content: [heading('Group', group), summary, causes, boxes, actions],
    async refresh() {
      const answer = await ask('group', {name: group}), rows = answer.partitions, topics = [...new Set(rows.map(row => row[0]))].slice(0, 5);
      if (isQueue !== !!answer.settings) {
        isQueue = !!answer.settings;
        partitions = table('partitions', ['Topic', 'Partition:n', 'Committed:n', 'End:n wide', 'Lag:n', 'Behind:n', ...isQueue ? ['Unfinished:n wide', 'Dead:n'] : ['Member:wide']]);
        members = table('members', ['Id', 'Client', 'Address:wide', ...isQueue ? [] : ['Partitions:n']]);
        boxes.replaceChildren(section('Partitions', [], partitions), section('Members', [], members), isQueue ? section('Settings', [], settings) : '');
      }
      settings.show(answer.settings?.map(settingRow) ?? [], 'You may not see the settings.');
      say(summary, `${isQueue ? 'queue group · ' : ''}${answer.state} · ${plural(answer.members.length, 'member')} · lag ${plural(sum(rows, row => lagOf(row) ?? 0), 'record')}${
        answer.count > rows.length ? ` in the first ${count(rows.length)} of ${count(answer.count)} partitions` : ''}`);
      partitions.show(rows.map(row => {
        const [topic, partition, offset, end, ms, member, , queue] = row;
        return [`${topic} ${partition}`, [{text: topic, href: {topic}}, partition, offset < 0 ? {text: 'nothing', cls: 'dim', sort: -1} : {text: offset, href: {topic, partition, offset}},
          figure(end < 0 ? null : end, String), figure(lagOf(row)), behind(ms / 1000), ...queue ? [figure(queue[1]), figure(queue[2])] : [member]]];
      }), 'No partitions.');
      members.show(answer.members.map(member => [member[0], isQueue ? member : [...member, rows.filter(row => row[5] === member[0]).length]]), 'No members.');
      sync(actions, [{key: `${isQueue} ${topics}`}], () => commands(
        ...isQueue ? [['Change a setting', `alter-group --group ${quoted(group)} --config SETTING=VALUE`]] : [],
        ...topics.map(topic => [`Reset offsets in ${topic} (dry run)`, `reset-offsets --group ${quoted(group)} --topic ${quoted(topic)} --to beginning --dry-run`]),
        ['Delete the group', `delete-group --group ${quoted(group)}`]));
      await showCauses(causes, [answer]);
    }};
}

function transactionsPage() {
  const list = table('transactions', ['Transactional id', 'State:nowrap', 'Age:n', 'Timeout:n wide', 'Partitions']), box = section('Transactions that have not ended', [], list);
  return {title: 'Transactions', content: [box, commands(['Describe one', 'describe-transaction --id ID'], ['Abort one', 'abort-transaction --id ID'])],
    async refresh() {
      const {found, rows} = await loadTransactions();
      say(box.note, `${found > ROWS_MAX ? `the oldest ${count(ROWS_MAX)} of ` : ''}${count(found)}${state.denied ? ' on this node' : ''}`);
      list.show(rows.slice(0, ROWS_MAX).map(([ms, id, word, , timeout, n, first]) => [id, [id, word, {...figure(ms / 1000, duration), cls: ms >= 60000 ? 'warn' : ''},
        figure(timeout / 1000, duration), {text: first.map(row => row.join('-')).join(', '), more: n > first.length && `and ${count(n - first.length)} more`}]]),
      'There are none that you may see.');
    }};
}

function nodePage(args) {
  const id = Number(args.node), row = table('nodes', NODE_COLUMNS), load = charts(), events = eventList(10, id);
  const topics = table('topics', ['Topic', 'Partitions:n', 'Records:n', 'Size:n']), options = table('options', ['Option', 'Value']), led = section('Partitions that it leads', [], topics);
  const plugins = table('plugins', ['Instance', 'Plugin:wide', 'Version:nowrap', 'Advertised address', 'Needs a restart']);
  return {title: `Node ${id}`,
    content: [heading('Node', `${id}`), element('section', '', row), load, element('div', 'pair', led, section('Options that are set', [], options)),
      section('Plugins', [], plugins), events,
      commands(['Prepare for maintenance', `drain ${id}`], ['End the maintenance', `undrain ${id}`], ['Remove it permanently', `remove-broker ${id}`])],
    async refresh(slow) {
      const info = state.cluster?.nodes.find(node => node.id === id), node = state.nodes.get(id);
      if (!info) throw new Error(state.denied ? 'You may not describe the cluster.' : `The cluster has no node ${args.node}.`);
      row.show([nodeRow(info)]);
      load.show([id]);
      events.show();
      plugins.show((node?.plugins ?? []).map(one => [one.name, [one.name, one.plugin, one.version, address({...one, id}), {text: one.restart, cls: 'warn'}]]), 'Not known.');
      options.show(Object.entries(node?.options ?? {}).map(([name, value]) => [name, [`broker.${name}`, value]]), node?.options ? 'All options of the broker have their defaults.' : 'Not known.');
      if (!slow) return;
      const answer = node?.down ? {topics: []} : await ask('topics', {node: id, limit: FIRST_ROWS, sizes: 1});
      say(led.note, answer.found > FIRST_ROWS ? `in the first ${FIRST_ROWS} of ${count(answer.found)} topics` : '');
      topics.show(answer.topics.filter(topic => topic[5]).map(([name, , , , , leads, records, size]) =>
        [name, [{text: name, href: {topic: name, tab: 'partitions'}}, figure(leads), figure(records), figure(size, bytes)]]), 'None.');
    }};
}

function eventsPage() {
  const events = eventList(ROWS_MAX);
  return {title: 'Events', content: [events], async refresh() {
    if (state.denied) throw new Error('You may not describe the cluster.');
    events.show();
  }};
}

function usersPage() {
  const users = table('users', ['User', 'Role']), rules = table('acls', ['Principal', 'Effect:nowrap', 'Operation', 'Resource']);
  const find = finder('find', 'Find a name', () => refresh(true).catch(() => {}));
  const boxes = [section('Users', [], users), section('ACL rules', [find], rules)];
  async function refresh(slow) {
    if (!slow) return;
    const answers = await Promise.all(['users', 'acls'].map(what => ask(what, {find: find.value.trim()})));
    answers.forEach(({found, rows}, i) => say(boxes[i].note, rows.length < found ? `${count(rows.length)} of ${count(found)}` : count(found)));
    users.show(answers[0].rows.map(([name, superuser]) => [name, [name, superuser ? 'superuser' : {text: 'user', cls: 'dim'}]]), 'No users.');
    rules.show(answers[1].rows.map(row => [JSON.stringify(row), [row[0].replace('\t', ' from '), {text: row[1], cls: row[1] === 'deny' ? 'bad' : 'good'}, row[2], `${row[3]} ${row[4]}`]]), 'No rules.');
  }
  return {title: 'Users', refresh, content: [...boxes, commands(['Create a user', 'user create NAME'],
    ['Allow it to read', 'acl add --principal NAME --allow read --topic TOPIC --group GROUP'], ['Allow it to write', 'acl add --principal NAME --allow write --topic TOPIC'],
    ['Remove a rule', 'acl remove --principal NAME --allow write --topic TOPIC'], ['Delete a user', 'user delete NAME'])]};
}

// ---- addresses and the clock ----

// A page that has never had data shows only the error.
async function refresh(page, slow) {
  try {
    await page.refresh(slow);
    if (page.failed && !page.loaded && page === state.page) return void route(); // its search has not started
    page.failed = false;
    page.loaded = true;
  } catch (error) {
    page.failed = true;
    page.final = error.status === 403 || error.status === 501; // asking again does not help
    page.error.className = error.status === 501 ? 'dim' : 'problem';
    say(page.error, capital(error.message));
  }
  page.error.hidden = !page.failed || !!state.failure;
  page.body.hidden = page.failed && !page.loaded && !!page.title;
}

// The part of the address behind # says what is shown, so that links, history and bookmarks work.
function route() {
  const args = Object.fromEntries(new URLSearchParams(location.hash.slice(1))), closing = new AbortController(), focus = document.activeElement?.id;
  const make = args.group ? groupPage : args.topic ? topicPage : args.node ? nodePage : 'users' in args ? usersPage : 'events' in args ? eventsPage
    : 'transactions' in args ? transactionsPage : overview;
  state.page?.closing.abort();
  const page = state.page = make(args, closing.signal);
  having(page, {closing, error: having(element('p', 'problem'), {id: 'error', hidden: true}), body: element('div', '', ...page.content)});
  $('page').replaceChildren(page.error, page.body);
  for (const a of $('nav').children) a.ariaCurrent = a.hash === location.hash ? 'page' : null;
  scrollTo(0, 0);
  if (focus) $(focus)?.focus();
  showProblems(state.failure);
  return refresh(page, true);
}

function go(args) {
  history.pushState(null, '', `#${query(args)}`);
  route();
}

let wake;

// A hidden tab does not poll.
async function run() {
  for (;;) {
    const began = performance.now();
    if (!document.hidden || !state.page) {
      state.failure = await pollCluster().catch(error => error.message);
      showProblems(state.failure);
      if (!state.page?.final) await (state.page ? refresh(state.page, ++state.turn % SLOW === 0 || state.page.failed) : route());
    }
    await new Promise(resolve => {
      wake = resolve;
      setTimeout(resolve, Math.max(TICK_MS / 4, TICK_MS - (performance.now() - began)));
    });
  }
}

document.addEventListener('visibilitychange', () => wake?.());
addEventListener('hashchange', () => state.page && route());
run();
