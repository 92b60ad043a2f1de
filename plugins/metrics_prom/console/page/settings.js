// The form that creates or configures a topic. This module is loaded when it is first opened.
//
// It knows no setting. Their order, choices, units, defaults and help come from the node: see settings.c.

import {act, checkSameTopic, choice, confirmation, dialog, field, loadLosses, lossText, note, numberField, previewTable, row} from './actions.js';

// The suffixes of lib/base/units.c, in microseconds and bytes. A capital M is no duration, because it may mean months.
const SPELLINGS = {
  ms: [[/^(w|weeks?)$/i, 7 * 864e8], [/^(d|days?)$/i, 864e8], [/^(h|hours?)$/i, 36e8], [/^(m|min(ute)?s?)$/i, 6e7],
    [/^(s|secs?|seconds?)$/i, 1e6], [/^(ms|milliseconds?)$/i, 1e3], [/^([uµ]s|microseconds?)$/i, 1]],
  bytes: [[/^(b|bytes?)(\/s)?$/i, 1], ...[...'kMGTP'].flatMap((letter, i) =>
    [[RegExp(`^${letter}(iB?)?(/s)?$`, 'i'), 1024 ** (i + 1)], [RegExp(`^${letter}B(/s)?$`, 'i'), 1000 ** (i + 1)]])]};
const EXAMPLES = {ms: n => `${n} days or ${n} ms`, bytes: n => `${n} GiB or ${n} bytes`};

// @return the value for the node: "7 days" is 604800000. The node checks its range.
// tests/lib/units_examples.txt tests that this function and the node read the same.
export function parse({key, unit, min, max}, text) {
  if (!unit || /^(0|-\d+|\d{4,})$/.test(text)) return text;

  if (/^(no limit|unlimited|forever)$/i.test(text)) {
    if (min < 0) return '-1';
    if (max === UNLIMITED) return max;
    throw new Error(`The highest value of ${key} is ${amount(max, unit)}.`);
  }

  // A retention of 7 instead of 7 days would delete all records, without the confirmation that a purge needs.
  if (/^\d+$/.test(text)) throw new Error(`Add a unit to ${key}, such as ${EXAMPLES[unit](text)}.`);

  const [, whole, fraction = '', word = ''] = /^(\d+)(?:\.(\d{1,9}))?\s*(\S+)$/.exec(text) ?? [];
  const factor = (unit === 'bytes' || word !== 'M') && SPELLINGS[unit].find(([spelling]) => spelling.test(word))?.[1];
  if (!factor) throw new Error(`Expected a value such as ${EXAMPLES[unit](7)} for ${key}, not "${text}".`);

  const scaled = BigInt(whole + fraction) * BigInt(factor), divisor = 10n ** BigInt(fraction.length + (unit === 'ms' ? 3 : 0));
  if (scaled < divisor && scaled > 0) throw new Error(`The value of ${key} is less than ${amount(1, unit)}.`);
  if (unit === 'ms' && scaled % divisor) throw new Error(`The value of ${key} must be whole milliseconds.`);
  if (scaled / divisor > BigInt(UNLIMITED)) throw new Error(`The value of ${key} is too large.`);
  return `${scaled / divisor}`;
}

// A value from the node, as people write it. The default of a new topic may have a suffix, such as 7d.
const shown = (setting, value) => amount(/^\d+[a-z]$/i.test(value) ? parse(setting, value) : value, setting.unit) || 'none';

// The field of a setting. It is empty unless the topic has its own value. `own` and `fallback` are for the preview.
function settingField(setting) {
  const {key, value, source, choices, help, warning} = setting, own = source === 'topic' ? amount(value, setting.unit) : '';
  const fallback = setting.fallback == null ? 'default' : `${shown(setting, setting.fallback)} (default)`;
  let input;

  if (choices) {
    // Lists that differ only in their order mean the same.
    const sorted = list => `${list.split(',').sort()}`, all = [...choices, ...own ? [own] : []];
    const words = all.filter((word, i) => sorted(word) === sorted(own) ? all.indexOf(own) === i : all.findIndex(other => sorted(other) === sorted(word)) === i);
    input = choice(key, key, [['', fallback], ...words.map(word => [word, word])]);
  } else {
    input = field(key, key, {placeholder: fallback});
  }

  // The placeholder is gone while the field has a value.
  const reminder = own && !choices && setting.fallback != null ? ` An empty field means ${shown(setting, setting.fallback)}.` : '';
  input.label.append(element('small', '', help + reminder, warning ? element('span', 'warn', ` ${warning}`) : ''));
  return having(input, {value: own, setting, own, fallback});
}

// The usual settings and those that differ from their default, and the others on request.
// @return {list: its element, changed(): the fields that the user has changed, args(): those changes for a request}
function settingsForm(settings, ...first) {
  const fields = usualFirst(settings).map(settingField), isUsual = one => one.setting.rank || isChosen(one.setting);
  const others = fields.filter(one => !isUsual(one)), changed = () => fields.filter(one => one.value.trim() !== one.own);
  const more = having(element('details', '', element('summary', '', `${count(others.length)} more settings`),
    element('div', '', ...others.map(one => one.label))), {hidden: !others.length});

  function argument(one) {
    try {
      return one.value.trim() ? [`set.${one.name}`, parse(one.setting, one.value.trim())] : [`reset.${one.name}`, 1];
    } catch (error) {
      more.open ||= more.contains(one);
      one.focus();
      throw error;
    }
  }

  return {list: element('div', 'settings', ...[...first, ...fields.filter(isUsual)].map(one => one.label), more),
    changed, args: () => Object.fromEntries(changed().map(argument))};
}

const HINT = 'An empty field uses the default. Write units, such as 7 days or 1 GiB, or "no limit".';

export const createTopic = () => dialog('Create a topic', 'Create', async () => {
  const name = field('Name', 'topic', {required: true});
  const partitions = numberField('Partitions', 'partitions', {min: 1, placeholder: 'default'});
  const replication = numberField('Replication factor', 'replication', {min: 1, placeholder: 'default'});
  const form = settingsForm((await ask('settings')).settings);

  return {
    content: [row(name, partitions, replication), form.list, note(HINT)],
    async submit() {
      const topic = name.value.trim();
      await act('topic_create', {name: topic, partitions: partitions.value, replication: replication.value, ...form.args()});
      return {message: `Created the topic ${topic}.`, next: {topic}};
    }};
});

// A row of the preview. It shows how the text was understood.
function changeOf({name, value, setting, own, fallback}) {
  try {
    return [name, own || fallback, value.trim() ? amount(parse(setting, value.trim()), setting.unit) : fallback];
  } catch {
    return [name, own || fallback, {text: 'not understood', cls: 'warn'}];
  }
}

// Somebody else may have changed a setting while the dialog was open. The preview then gets its new value.
function checkSameSettings(fields, settings) {
  const outdated = fields.filter(one => {
    const {own, fallback, setting} = settingField(settings.find(({key}) => key === one.name) ?? {key: one.name});
    const differs = own !== one.own || fallback !== one.fallback;
    having(one, {own, fallback, setting});
    return differs;
  });
  if (outdated.length) throw new Error(`${outdated.map(one => one.name).join(', ')} changed while this dialog was open, so nothing was applied. Check the preview, and apply again.`);
}

export const configureTopic = ({topic}) => dialog(`Configure ${topic}`, 'Apply', async view => {
  const [{id, count: total}, settings] = await Promise.all([ask('topic', {name: topic}), loadSettings(topic)]);
  const partitions = numberField('partitions', 'partitions', {min: total, value: total, required: true});
  partitions.label.append(element('small', '', 'Partitions cannot be removed. After adding some, a key may go to another partition.'));

  const form = settingsForm(settings, partitions), preview = element('div'), grows = () => Number(partitions.value) !== total;
  const changes = () => [...grows() ? [['partitions', total, partitions.value]] : [], ...form.changed().map(changeOf)];

  const warning = having(element('p', 'notice'), {id: 'loss', role: 'alert'}), confirm = confirmation(topic);
  let shownLoss, edits = 0;

  form.list.oninput = () => {
    shownLoss = null;
    edits++;
    having(view.ok, {textContent: 'Apply', className: ''});
    preview.replaceChildren(changes().length ? previewTable(['Change', 'From', 'To'], changes()) : note(settings.length ? HINT : 'You may not see the settings.'));
  };
  form.list.oninput();

  function showLoss(loss) {
    say(warning, `${shownLoss ? 'The loss has changed. ' : ''}${lossText(loss)}`);
    shownLoss = loss;
    having(view.ok, {textContent: 'Apply with this loss', className: 'danger'});
    preview.append(warning, confirm.label);
    confirm.focus();
  }

  return {
    content: [form.list, preview],
    async submit() {
      const names = changes().map(([name]) => name), args = {name: topic, partitions: grows() ? partitions.value : null, ...form.args()};
      if (!names.length) throw new Error('Nothing has been changed.');

      const asked = edits;
      await checkSameTopic(topic, id);
      const current = await loadSettings(topic);
      try {
        checkSameSettings(form.changed(), current);
      } catch (error) {
        form.list.oninput();
        throw error;
      }

      // The node's refusal comes before the question.
      const loss = await loadLosses('topic_alter', args, shownLoss);
      if (asked !== edits || !view.open) return null;
      if (!loss.is_confirmed) return showLoss(loss);

      await act('topic_alter', args);
      return {message: `Changed ${names.join(', ')} of ${topic}.`};
    }};
});
