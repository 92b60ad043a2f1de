// The dialogs that delete many topics or groups. This module is loaded when one is opened.
//
// The pattern only makes the preview. Each name in it is then deleted with a request of its own. So nothing that
// appears later is deleted, and the rights and the audit log apply as for a single deletion.

import {act, atMost, checkSameTopic, confirmation, dialog, field, forEach, hasNewSurprises, loadLosses, lossText, NEW_READERS, note,
  offsetsKey, surprisesNotice} from './actions.js';

const NAMED_MAX = 5, FORBIDDEN = 'you may not delete them';

function firstNames(names) {
  const rest = names.length - NAMED_MAX;
  return `${names.slice(0, NAMED_MAX).join(', ')}${rest > 0 ? ` and ${count(rest)} more` : ''}`;
}

// All rows in a box that scrolls, because nobody checks hundreds of names in pages of eight.
function fullTable(columns, rows) {
  const out = table('preview', columns, {pageRows: rows.length, isSortable: false});
  out.show(rows.map((cells, i) => [i, cells]));
  return having(out, {className: 'long', tabIndex: 0, role: 'group', ariaLabel: 'Preview'});
}

// `find(pattern)` returns {items: {name, cells, skipReason: why it is not deleted}, more: the number of further matches,
// warning}. `remove(item)` deletes one; if it has changed, it updates the item and fails, so that the user is asked again.
// `action` is the name of that deletion, and each item gets its `losses`.
// `findReaders(items)` is optional, and returns what the function of this name does.
const cleanUp = ({noun, action, columns, loss, find, remove, findReaders = () => ({})}) => dialog(`Delete ${noun}s by a pattern`, 'Preview', async view => {
  const pattern = field('Pattern', 'pattern', {required: true, placeholder: 'test-*'}), preview = having(element('div', 'preview'), {ariaLive: 'polite'});
  let listed, confirm; // what the user sees, or null before the preview

  const readers = having(element('div', 'preview'), {id: 'readers'}), seen = new Set();

  // @return whether there are readers that the user has not seen
  async function showReaders(items) {
    const {pairs = [], warning} = await findReaders(items), before = seen.size;
    const list = having(element('p', 'notice long'), {tabIndex: 0});
    for (const [topic, group] of pairs) {
      seen.add(`${topic} ${group.name}`);
      list.append(element('div', '', `${topic} is being read by the group ${group.name}, with ${plural(group.members, 'member')}.`));
    }

    readers.replaceChildren(pairs.length ? list : '', warning ? element('p', 'notice', `Other groups may read them. ${warning}`) : '');
    readers.hidden = !pairs.length && !warning;
    return seen.size > before;
  }

  function show(items, ...content) {
    listed = items;
    confirm = items && confirmation(plural(items.length, noun));
    having(view.ok, items ? {textContent: `Delete ${plural(items.length, noun)}`, className: 'danger'} : {textContent: 'Preview', className: ''});
    preview.replaceChildren(...content, confirm?.label ?? '');
    confirm?.focus();
  }

  pattern.oninput = () => show(null, note(`* stands for any text, and ? for one character. Nothing is deleted before you have seen the ${noun}s.`));
  pattern.oninput();

  async function showMatches() {
    // An empty argument is not sent, and a node would then list everything.
    if (!pattern.value.trim()) throw new Error('Enter a pattern, such as test-*.');

    const asked = pattern.value, {items, more, warning} = await find(asked.trim());
    const selected = items.filter(item => !item.skipReason).sort((x, y) => collator.compare(x.name, y.name));
    seen.clear();

    // An item whose losses are not known now counts as changed later.
    await forEach(selected, async item => { item.losses = await loadLosses(action, {name: item.name}).catch(() => null); }, () => view.open);
    await showReaders(selected);
    if (asked !== pattern.value) return;

    const remarks = [warning, more > 0 && `${count(more)} more do not fit into one preview. Repeat this for them.`,
      ...[...new Set(items.map(item => item.skipReason))].filter(Boolean)
        .map(reason => `Left out, because ${reason}: ${firstNames(items.filter(item => item.skipReason === reason).map(item => item.name))}.`)]
      .filter(Boolean).map(text => element('p', 'notice', text));

    if (!selected.length) show(null, element('p', '', `No ${noun} that can be deleted matches this pattern.`), ...remarks);
    else show(selected, element('p', '', loss(selected)), surprisesNotice(...selected.map(item => item.losses)), readers, ...remarks,
      fullTable(columns, selected.map(item => [item.name, ...item.cells])));
  }

  // One failure does not stop the others. Closing the dialog does.
  async function removeListed() {
    const all = listed, failed = [];
    let done = 0;

    if (await showReaders(all)) throw new Error(NEW_READERS);
    if (all !== listed) return null;

    pattern.readOnly = true;
    const waiting = await forEach(all, async item => {
      await remove(item).then(() => done++, error => failed.push({...item, error: capital(error.message)}));
      say(view.ok, `Deleted ${count(done)} of ${count(all.length)} …`);
    }, () => view.open);
    pattern.readOnly = false;
    if (done === all.length) return {message: `Deleted ${plural(done, noun)}.`};

    // The failures become the preview, so that they can be tried again.
    failed.sort((x, y) => collator.compare(x.name, y.name));
    show(failed, readers, fullTable(['Not deleted:grow', 'Reason'], failed.map(item => [item.name, item.error])));
    throw new Error(`Deleted ${count(done)} of ${plural(all.length, noun)}. Not deleted: ${firstNames([...failed, ...waiting].map(item => item.name))}.`);
  }

  return {content: [pattern.label, preview], submit: () => listed ? removeListed() : showMatches()};
});

// The groups with members that read some of `topics`. @return {pairs: [topic name, group], warning}
async function findReaders(topics) {
  const names = new Set(topics.map(topic => topic.name)), pairs = [];
  let {found, groups, warning} = await loadGroups().catch(error => ({groups: [], warning: `${capital(error.message)}.`}));
  if (found > groups.length) warning ||= 'There are too many to check.';

  await forEach(groups.filter(group => group.members), async group => {
    const {count: total, partitions = []} = await ask('group', {name: group.name}).catch(error => error.status === 404 ? {count: 0} : {});
    if (total !== partitions.length) warning ||= `The topics of ${group.name} are not all known.`;
    for (const topic of new Set(partitions.map(row => row[0]))) if (names.has(topic)) pairs.push([topic, group]);
  });
  return {warning, pairs: pairs.sort(([x], [y]) => collator.compare(x, y))};
}

// The names that a pattern skips are those of the CLI: see "Patterns" in docs/guides/command-line.md.

export const deleteTopics = () => cleanUp({
  noun: 'topic',
  action: 'topic_delete',
  columns: ['Topic', 'Partitions:n', 'Records:n', 'Size:n wide'],
  findReaders,
  loss: items => `This deletes ${plural(items.length, 'topic')} with ${atMost(sum(items, item => Math.max(0, item.losses?.losses[0].count ?? item.records)))} permanently.`,

  async find(match) {
    const answers = await askLeaders({match, internal: 0, sizes: 1}), [{ids, found, topics}] = answers;

    return {more: found - topics.length, items: Array.from(topicsOf(answers).values(), topic => {
      const [, [, partitions, , , records, size]] = topicRow(topic), {name} = topic;
      const skipReason = /^(__|_schemas$)/.test(name) ? 'they are internal' : !Object.hasOwn(ids, name) && FORBIDDEN;
      return {...topic, id: ids[name], cells: [partitions, records, size], skipReason};
    })};
  },

  async remove(item) {
    const {name, id} = item;
    await checkSameTopic(name, id);
    const now = await loadLosses('topic_delete', {name}, item.losses);
    if (!now.is_confirmed) {
      item.losses = now;
      throw new Error(`${lossText(now)} Confirm again to delete it.`);
    }
    await act('topic_delete', {name, confirm: name});
  }});

export const deleteGroups = () => cleanUp({
  noun: 'group',
  action: 'group_delete',
  columns: ['Group', 'Lag:n'],
  loss: items => `This deletes ${plural(items.length, 'group')} and their offsets permanently. The records stay.`,

  async find(match) {
    const {found, groups, warning} = await loadGroups({match});
    const items = groups.map(group => {
      const [, [, , , lag]] = groupRow(group);
      const reasons = [group.name.startsWith('streamit.') && 'they belong to plugins', !group.mayDelete && FORBIDDEN, group.members && 'they have members'];
      return {name: group.name, cells: [lag], skipReason: reasons.find(Boolean)};
    });

    // A group that cannot be described now counts as changed later.
    await forEach(items.filter(item => !item.skipReason), async item => { item.offsets = await ask('group', {name: item.name}).then(offsetsKey, () => null); });
    return {warning, more: found - groups.length, items};
  },

  async remove(item) {
    const {name, offsets} = item, now = await ask('group', {name}), topics = [...new Set(now.partitions.map(([topic]) => topic))];
    item.offsets = offsetsKey(now);
    if (item.offsets !== offsets) throw new Error(`Its offsets have changed. It now reads ${firstNames(topics) || 'no topic'}. Confirm again to delete it.`);

    const losses = await loadLosses('group_delete', {name}, item.losses);
    if (hasNewSurprises(losses)) {
      item.losses = losses;
      throw new Error(`${lossText(losses)} Confirm again to delete it.`);
    }
    await act('group_delete', {name, confirm: name});
  }});
