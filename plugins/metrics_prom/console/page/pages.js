'use strict';
// The pages that are not in lists.js, the addresses of all, and the loop that asks the node for data every two seconds.

// ---- pages: each returns {title, content, refresh(slow)} ----

const SETTING_COLUMNS = ['Setting:name', 'Value:name', 'Set by:nowrap', 'Meaning:wide'];

function settingRow({key, value, source, help, warning, unit}) {
  const text = amount(value, unit);
  return [key, [key, {text, title: text === value ? '' : value}, {text: source, cls: source === 'default' ? 'dim' : ''},
    warning ? {text: warning, cls: 'warn'} : {text: help, cls: 'dim'}]];
}

// The node does not describe the unit of a group's setting.
const groupSettingRow = ([key, value, source, help]) => settingRow({key, value, source, help, unit: key.endsWith('.ms') ? 'ms' : null});

// All settings of a topic; none if the user may not see them. settings.c describes their fields.
const loadSettings = name => ask('settings', {name}).then(answer => answer.settings, error => error.status === 403 ? [] : Promise.reject(error));

// Every topic has its own `storage`, which is rarely of interest.
const isChosen = ({source, value, fallback}) => source === 'topic' && value !== fallback;

// The usual settings in the node's order, then those that differ from their default, and then the rest.
function usualFirst(settings) {
  const place = setting => setting.rank || ROWS_MAX + !isChosen(setting);
  return [...settings].sort((x, y) => place(x) - place(y));
}

// What a topic keeps, for its header; '' if the user may not see the settings.
function retentionOf(settings) {
  const values = Object.fromEntries(settings), policy = values['cleanup.policy'];
  if (!policy) return '';

  const limits = [amount(values['retention.ms'], 'ms'), `${amount(values['retention.bytes'], 'bytes')} per partition`].filter(text => !text.startsWith('no limit'));
  return `${policy.includes('compact') ? ' · compacted' : ''}${policy.includes('delete') ? ` · retention ${limits.join(' or ') || 'unlimited'}` : ''}`;
}

// A part of a page that the function `name` of a module makes. The module is loaded when the part is first shown.
function lazyPart(file, name, args, closed) {
  const box = element('div', '', element('section', 'dim', 'Loading …'));
  let part;
  return having(box, {async refresh(slow) {
    const module = await loadModule(file);
    if (!part) box.replaceChildren(...(part = module[name](args, closed)).content);
    if (slow) await part.refresh();
  }});
}

function schemasPage(args, closed) {
  const part = lazyPart('schemas', 'subjectList', args, closed);
  return {title: 'Schemas', content: [heading('', 'Schemas'), part], refresh: part.refresh};
}

function subjectPage(args, closed) {
  const part = lazyPart('schemas', 'subjectView', args, closed);
  return {title: args.subject, content: [heading('Subject', args.subject), part], refresh: part.refresh};
}

const SEARCH_ARGS = ['topic', 'filter', 'key', 'text', 'keys', 'columns', 'partition', 'start', 'offset', 'time', 'until', 'follow'];

// The address of each tab keeps the search for records. Its columns change without a new page.
function tabLink(word, isCurrent) {
  const address = () => ({...Object.fromEntries(SEARCH_ARGS.map(name => [name, addressArgs()[name]])), tab: word === 'records' ? '' : word});
  const out = link(capital(word), address()), update = () => { out.hash = query(address()); };
  return having(out, {id: `tab-${word}`, ariaCurrent: isCurrent ? 'page' : null, onfocus: update, onclick: update});
}

function topicPage(args, closed) {
  const {topic, tab = 'records'} = args, name = operand('topic', topic), summary = element('p', 'dim', '\u00a0');
  const tabs = ['records', 'partitions', 'groups', 'schemas', 'settings'].map(word => tabLink(word, word === tab));
  for (const [i, right] of [[0, 'read topic'], [3, 'read topic'], [4, 'describe_configs topic']]) if (!tabs[i].ariaCurrent) needing(tabs[i], right);
  const partitions = table('partitions', ['Partition', 'Leader:nowrap', 'In sync', 'Not in sync', 'Records:n', 'First offset:n wide', 'Next offset:n wide', 'Size:n wide'], {prefix: ''});
  const settings = listing('settings', SETTING_COLUMNS, 'Find a setting', {pageRows: ROWS_MAX}), groups = listing('groups', GROUP_COLUMNS, 'Find a group');
  const tiers = table('tiers', ['Partition', 'First local offset:n', 'Uploaded up to:n', 'Size in the store:n'], {prefix: 'tiers.'});
  const store = having(section('Object store', [], tiers), {hidden: true});
  let loading = loadTopic(topic, closed), content, id;
  loading.catch(() => {}); // the first refresh shows the error, but may begin after it

  if (tab === 'partitions') {
    content = [element('section', '', partitions), store, commands(orButton('Add partitions', `topic alter ${name} --partitions TOTAL`),
      ['Change replication (dry run)', `topic reassign ${name} --replication 3 --dry-run`], ['Restore preferred leaders', `topic elect-leaders ${name}`])];
  } else if (tab === 'groups') {
    content = [groups];
  } else if (tab === 'schemas') {
    content = [lazyPart('schemas', 'topicSubjects', args, closed)];
  } else if (tab === 'settings') {
    content = [settings, commands(orButton('Change a setting', `topic alter ${name} --config SETTING=VALUE`), orButton('Delete the topic', `topic delete ${name}`))];
  } else {
    content = [recordList(args, loading, closed), commands(orButton('Send a record', `produce ${name} --key-separator :`, 'echo KEY:VALUE | '),
      orButton('Delete old records', `topic delete-records ${name} --before TIME`))];
  }

  const buttons = [action('Send a record', 'send', args, 'write topic'), action('Configure', 'configureTopic', args, 'alter topic', 'alter_configs topic'),
    action('Purge', 'purgeTopic', args, 'delete topic'), action('Delete', 'deleteTopic', args, 'delete topic')];
  return {title: topic, content: [heading('Topic', topic, ...buttons), summary, element('nav', '', ...tabs), ...content],
    async refresh(slow) {
      if (!slow) return;
      const answer = await (loading ?? loadTopic(topic, closed)).finally(() => { loading = null; }), all = answer.partitions;
      const unknown = all.filter(p => p.error).length, tiered = all.filter(p => p.tiers), records = sum(all, p => p.end - p.start);
      if ((id ??= answer.id) !== answer.id) reopen();

      const bound = records && retentionOf(answer.settings).includes('compacted') ? 'up to ' : '';
      const contents = unknown === all.length ? 'records and size not known' : `${bound}${plural(records, 'record')} · ${bytes(sum(all, p => p.bytes))}`;
      say(summary, `${plural(answer.count, 'partition')} · replication ${answer.replication} · ${contents}${tiered.length ? ` local, ${bytes(sum(tiered, p => p.tiers[2]))} in the object store` : ''}${
        unknown && unknown < all.length ? `, without ${plural(unknown, 'partition')} that cannot be read` : ''}${retentionOf(answer.settings)}`);
      if (tab === 'settings') {
        settings.show(usualFirst(await loadSettings(topic)).map(settingRow), 'You may not see the settings.');
      } else if (tab === 'partitions') {
        partitions.show(all.map(p => [p.id, [{text: p.id, href: {topic, partition: p.id}}, p.leader < 0 ? {text: 'none', badge: 'bad'} : {text: `Node ${p.leader}`, href: {node: p.leader}},
          p.isr.sort((x, y) => x - y).join(', '), {text: p.replicas.filter(id => !p.isr.includes(id)).join(', '), cls: 'warn'},
          ...[[p.end - p.start], [p.start, String], [p.end, String], [p.bytes, bytes]].map(([value, format]) => figure(p.error ? null : value, format))]]), 'No partitions.');
        store.hidden = !tiered.length;
        tiers.show(tiered.map(({id, error, tiers: [start, end, size]}) => [id, [id, figure(error ? null : start, String), figure(end, String), figure(size, bytes)]]), 'No partitions.');
      } else if (tab === 'groups') {
        const {groups: readers, warning} = await loadGroups({topic});
        groups.show(readers.map(groupRow), 'No group reads this topic.', warning);
      } else if (tab === 'schemas') {
        await content[0].refresh(slow);
      }
    }};
}

function groupPage({group}) {
  const summary = element('p', 'dim', '\u00a0'), actions = element('div'), boxes = element('div', '', section('Partitions', []));
  const causes = having(element('div'), {id: 'causes'}), settings = table('settings', SETTING_COLUMNS);
  const trend = having(chart('Lag', ['records'], n => count(Math.round(n))), {id: 'trend', hidden: true}), name = operand('group', group);
  const stuck = having(element('div'), {id: 'stuck'}), partitionCounts = new Map(); // by topic
  let partitions, members, isQueue;

  // The partitions that a description does not list: those without an offset, in a topic that no member subscribes to.
  async function countUnlisted(rows) {
    const topics = [...new Set(rows.map(row => row[0]))], read = new Set(rows.filter(row => row[5]).map(row => row[0]));
    let unlisted = 0;
    for (const topic of topics.filter(one => !read.has(one))) {
      if (!partitionCounts.has(topic)) partitionCounts.set(topic, (await ask('topic', {name: topic}).catch(() => ({count: 0}))).count);
      unlisted += Math.max(0, partitionCounts.get(topic) - rows.filter(row => row[0] === topic).length);
    }
    return unlisted;
  }

  say(trend.note, 'recorded while this browser shows the group');
  const buttons = [action('Reset offsets', 'resetGroup', {group}, 'read group'), action('Delete', 'deleteGroup', {group}, 'delete group')];
  return {title: group, content: [heading('Group', group, ...buttons), summary, stuck, causes, trend, boxes, actions],
    async refresh() {
      const answer = await ask('group', {name: group}), rows = answer.partitions, topics = [...new Set(rows.map(row => row[0]))].slice(0, 5);
      if (isQueue !== !!answer.settings) {
        isQueue = !!answer.settings;
        partitions = table('partitions', ['Topic', 'Partition:n', 'Committed:n', 'End:n wide', 'Lag:n', 'Behind:n', ...isQueue ? ['Unfinished:n wide', 'Dead:n', 'Failed:n'] : ['Member:wide']], {prefix: '', pageRows: 25});
        members = table('members', ['ID', 'Client ID:id', 'Address:wide', ...isQueue ? [] : ['Partitions:n']], {prefix: 'members.', pageRows: 25});
        boxes.replaceChildren(section('Partitions', [], partitions), section('Members', [], members), section('Settings', [], settings));
      }
      settings.show((answer.settings ?? answer.consumer_settings ?? []).map(groupSettingRow),
        isQueue ? 'You may not see the settings.' : noneOf('consumer.* settings for this group'));

      // A sum that lacks partitions would look like progress. An empty partition needs no offset.
      const lag = sum(rows, row => lagOf(row) ?? 0), isCut = answer.count > rows.length;
      const isEmpty = ([, , , end, , , start]) => end >= 0 && start >= end;
      const missing = rows.filter(row => lagOf(row) == null && !isEmpty(row)).length + (isCut ? 0 : await countUnlisted(rows));
      trend.hidden = isCut || missing > 0 || rows.every(row => row[2] < 0);
      if (!trend.hidden) trend.show([...sampleLag(group, lag).slice(0, -1), [Math.round(Date.now() / 1000), lag]], [], '');

      let lagText = rows.length ? plural(lag, 'record') : 'not known';
      if (missing) {
        lagText = `${rows.some(row => lagOf(row) != null) ? `at least ${lagText}` : 'not known'} (${plural(missing, 'partition')} without an offset or a leader)`;
      }
      say(summary, `${isQueue ? 'queue group · ' : ''}${answer.state} · ${plural(answer.members.length, 'member')} · lag ${lagText}${
        isCut ? ` in the first ${count(rows.length)} of ${count(answer.count)} partitions` : ''}${state.denied && rows.length ? ' in the topics that you may see' : ''}`);
      partitions.show(rows.map(row => {
        const [topic, partition, offset, end, ms, member, , queue] = row;
        return [`${topic} ${partition}`, [{text: topic, href: {topic}}, partition, offset < 0 ? {text: 'nothing', cls: 'dim', sort: -1} : {text: offset, href: {topic, partition, offset}},
          figure(end < 0 ? null : end, String), figure(lagOf(row)), behind(ms / 1000), ...queue ? [figure(queue[1]), figure(queue[2]), figure(queue[4])] : [member]]];
      }), noneOf('partitions'));
      members.show(answer.members.map(([id, client, host]) => [id, [id, {text: client, href: client && !state.denied && {clients: 1, find: client}}, host,
        ...isQueue ? [] : [rows.filter(row => row[5] === id).length]]]), 'No members.');

      sync(actions, [{key: `${isQueue} ${topics}`}], () => commands(
        ['Change a setting', `group alter ${name} --config ${isQueue ? 'SETTING=VALUE' : 'consumer.session.timeout.ms=60s'}`],
        ...topics.map(topic => orButton(`Reset offsets in ${topic} (dry run)`, `group reset ${name} --topic ${quoted(topic)} --to beginning --dry-run`)),
        orButton('Delete the group', `group delete ${name}`)));
      const notices = forwarderProblems(group).map(([, ...parts]) => element('p', 'notice', ...parts));
      sync(stuck, notices.map(p => ({key: p.textContent, p})), ({p}) => p);
      await showCauses(causes, [answer]);
    }};
}

function transactionsPage() {
  const list = listing('transactions', ['Transactional ID', 'State:nowrap', 'Age:n', 'Timeout:n wide', 'Partitions'], 'Find a transaction');
  const help = commands(['Describe one', 'transaction describe ID'], ['Abort one', 'transaction abort ID']);
  return {title: 'Transactions',
    content: [heading('', 'Open transactions'), list, help],
    async refresh() {
      const {found, rows, warning} = await loadTransactions();
      help.hidden = !rows.length;
      const remark = `${warning}${found > ROWS_MAX ? `These are the oldest of ${count(found)}.` : ''}`;
      list.show(rows.slice(0, ROWS_MAX).map(([ms, id, word, , timeout, n, first]) => [id, [id, word, {...figure(ms / 1000, duration), cls: ms >= 60000 ? 'warn' : ''},
        figure(timeout / 1000, duration), {text: first.map(row => row.join('-')).join(', '), more: n > first.length && `and ${count(n - first.length)} more`}]]),
      noneOf('open transactions'), remark);
    }};
}

function nodePage(args) {
  const id = Number(args.node), row = table('nodes', NODE_COLUMNS, {isSortable: false}), moves = moveList(id), load = charts(), events = eventList(10, id);
  const topics = table('topics', ['Topic', 'Partitions:n', 'Records:n', 'Size:n'], {prefix: '', pageRows: 10});
  const options = table('options', ['Option', 'Value']), led = section('Partitions that it leads', [], topics);
  const plugins = table('plugins', ['Instance', 'Plugin:wide', 'Version:nowrap', 'Advertised address', 'Needs a restart']);
  const known = element('div', '', load, element('div', 'pair', led, section('Options that are set', [], options)), section('Plugins', [], plugins));
  const loadTopics = topicLoader(async topicArgs => [await ask('topics', topicArgs)]);

  return {title: `Node ${id}`,
    content: [heading('Node', `${id}`), element('section', '', row), moves, known, events,
      commands(['Prepare for maintenance', `node drain ${id}`], ['End the maintenance', `node undrain ${id}`], ['Remove it permanently', `node remove ${id}`])],
    async refresh(slow) {
      requireCluster();
      const info = state.cluster.nodes.find(node => node.id === id), node = state.nodes.get(id);
      if (!info) throw new Error(`The cluster has no node ${args.node}.`);

      known.hidden = !!node?.down && !node.answer; // it went down before this page was opened
      row.show([nodeRow(info)]);
      load.show([id]);
      events.show();
      plugins.show((node?.plugins ?? []).map(one => [one.name, [one.name, one.plugin, one.version, address({...one, id}), {text: one.restart, cls: 'warn'}]]), 'Not known.');
      options.show(Object.entries(node?.options ?? {}).map(([name, value]) => [name, [`broker.${name}`, value]]), node?.options ? 'All options of the broker have their defaults.' : 'Not known.');

      await moves.load(slow);

      const answer = node?.down ? {topics: []} : await loadTopics(slow, {node: id});
      if (!answer) return;
      say(led.note, answer.found > ROWS_MAX ? `in the first ${count(ROWS_MAX)} of ${count(answer.found)} topics` : '');
      topics.show(answer.topics.filter(topic => topic.known).sort((x, y) => y.size - x.size).map(({name, known: leads, records, size}) =>
        [name, [{text: name, href: {topic: name, tab: 'partitions'}}, figure(leads), figure(records), figure(size, bytes)]]), 'None.');
    }};
}

function eventsPage() {
  const events = eventList(ROWS_MAX);
  return {title: 'Events', content: [heading('', 'Events'), events], async refresh() {
    if (state.denied) throw new Error('You may not describe the cluster.');
    events.show();
  }};
}

function usersPage(args, closed) {
  const part = lazyPart('users', 'userLists', args, closed);
  return {title: 'Users', refresh: part.refresh, content: [heading('', 'Users', finder('Find a name', () => refresh(state.page, true))), part,
    commands(orButton('Create a user', 'user create NAME'), orButton('Allow it to read', 'acl add --principal NAME --allow read --topic TOPIC --group GROUP'),
      orButton('Set a quota', 'quota set --principal NAME producer_byte_rate=10M'))]};
}

// ---- addresses and the clock ----

// A page that has never had data shows only the error.
async function refresh(page, slow) {
  if (session.isLocked) return;

  try {
    await page.refresh(slow);
    if (page.failed && !page.loaded && page === state.page) return void route(); // its search has not started
    page.failed = false;
    page.loaded = true;
  } catch (error) {
    page.failed = true;
    page.final = error.status === 403 || error.status === 501; // asking again does not help
    page.error.className = error.status === 501 ? 'empty' : 'problem';
    say(page.error, capital(error.message));
  }
  page.error.hidden = !page.failed || !!state.failure;
  page.body.hidden = page.failed && !page.loaded && !!page.title;
}

// The first of these arguments that an address has selects the page, and the entry of the menu.
const ROUTES = [['group', groupPage, '#groups'], ['topic', topicPage, '#topics'], ['node', nodePage, '#nodes'], ['subject', subjectPage, '#schemas'],
  ['topics', topicsPage], ['schemas', schemasPage], ['groups', groupsPage],
  ['nodes', nodesPage], ['clients', clientsPage], ['transactions', transactionsPage], ['events', eventsPage], ['users', usersPage]];

// The part of the address behind # says what is shown, so that links, history and bookmarks work.
async function route() {
  if (session.isLocked) return;

  const args = addressArgs(), closing = new AbortController(), focused = document.activeElement, left = history.state;
  const [name, make, menu = `#${name}`] = ROUTES.find(([key]) => key in args) ?? ['', overview, ''];

  state.page?.closing.abort();
  const page = state.page = make(args, closing.signal);
  having(page, {closing, error: having(element('p', 'problem'), {id: 'error', hidden: true}), body: element('div', '', ...page.content)});
  $('page').replaceChildren(page.error, page.body);
  for (const a of $('nav').children) a.ariaCurrent = a.hash === menu ? 'page' : null;

  scrollTo(0, 0);
  if (!focused.isConnected) ($(focused.id) ?? page.body.querySelector('h1'))?.focus({preventScroll: true});
  showProblems(state.failure);
  if (session.hasAuth) await pollSession().catch(() => {});
  page.rights = rightsToSee();
  await refresh(page, true);

  // After Back, continue at the link that the user has followed.
  if (left && page === state.page) {
    scrollTo(0, left.scrollY);
    [...page.body.querySelectorAll('a')].find(a => a.hash === left.hash)?.focus({preventScroll: true});
  }
}

// Load a page again because what it shows is outdated. That would close a dialog, so the caller tries again later.
function reopen() {
  if (!document.querySelector('dialog')) route();
}

function go(args) {
  history.pushState(null, '', `#${query(args)}`);
  route();
}

let wake;

// Neither a hidden tab nor the login page polls.
async function run() {
  for (;;) {
    const began = performance.now();
    if (!session.isLocked && (!document.hidden || !state.page)) {
      state.failure = await pollCluster().catch(error => error.message);
      showProblems(state.failure);

      // A poll must not replace the first request of a page: route() restores the focus when that one is answered.
      const {page} = state;
      if (!page) await route();
      else if ((page.loaded || page.failed) && page.rights !== rightsToSee()) reopen();
      else if ((page.loaded || page.failed) && !page.final) await refresh(page, ++state.turn % SLOW === 0 || page.failed);
    }
    await new Promise(resolve => {
      wake = resolve;
      setTimeout(resolve, Math.max(TICK_MS / 4, TICK_MS - (performance.now() - began)));
    });
  }
}

$('page').addEventListener('click', ({target}) => {
  const hash = target.closest('a')?.hash;
  if (hash) history.replaceState({scrollY, hash}, '');
});

$('all-problems').onclick = () => {
  state.allProblems = !state.allProblems;
  showProblems(state.failure);
};

$('zone').value = isUtc ? 'utc' : 'local';
$('zone').onchange = () => {
  storedZone($('zone').value);
  isUtc = $('zone').value === 'utc';
  route();
};

addEventListener('keydown', event => {
  const box = document.querySelector('#find, #filter');
  if (event.key !== '/' || !box || event.target.closest('input, textarea, select, dialog')) return;
  event.preventDefault();
  box.focus();
});

document.addEventListener('visibilitychange', () => wake?.());
addEventListener('hashchange', () => state.page && route());
run();
