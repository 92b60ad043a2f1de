// The page of users, rules and quotas, and its dialogs. This module is loaded with that page. users.c has the requests.

import {act, choice, confirmation, dialog, field, note, previewTable, row} from './actions.js';

const principalOf = ({value}) => /^$|^\*$|:/.test(value.trim()) ? value.trim() : `User:${value.trim()}`;
const principalField = (user = '', required = true) => field('User or principal', 'principal', {value: user, required, placeholder: 'alice, Cert:app, Oidc:bob'});

// The result of a dialog. The node stores a rule or a quota that has no effect, and warns about it.
function done(text, {warning}) {
  refresh(state.page, true); // in place, so that the focus stays in its row
  return {message: warning ? [`${text} `, element('span', 'warn', capital(warning))] : text, keepsPage: true};
}

// ---- users ----

// A principal needs no stored user, so only one that had a user when the dialog was opened can be missed.
// @return a function that fails if the user of a principal has been deleted since
async function watchUsers() {
  const load = async find => (await ask('users', {find})).rows.map(([name]) => `User:${name}`);
  const before = may('describe user') ? await load().catch(error => error.status === 501 ? [] : Promise.reject(error)) : [];

  return async principal => {
    const name = principal.slice('User:'.length);
    if (before.includes(principal) && !(await load(name)).includes(principal)) throw new Error(`The user ${name} was deleted meanwhile, so nothing was changed.`);
  };
}

const passwordDialog = (title, verb, user) => dialog(title, verb, async () => {
  const name = field('Name', 'user', {required: true}), secret = {type: 'password', required: true, autocomplete: 'new-password'};
  const password = field('Password', 'password', secret), again = field('Repeat the password', 'again', secret);
  password.oninput = again.oninput = () => again.setCustomValidity(again.value === password.value ? '' : 'The passwords differ.');

  return {
    content: [user ? '' : name.label, row(password, again),
      note(user ? 'A new password ends all logins of the user, also those of its applications.' : 'A new user has only the rules for User:*.')],
    async submit() {
      const result = await act('user_create', {name: user ?? name.value.trim(), replace: user && 1}, password.value);
      if (user && result.warning) return done('', result);
      return done(user ? `Changed the password of ${user}.` : `Created the user ${name.value.trim()}.`, result);
    }};
});

export const createUser = () => passwordDialog('Create a user', 'Create');
export const setPassword = ({user}) => passwordDialog(`Change the password of ${user}`, 'Change', user);

export const deleteUser = ({user}) => dialog(`Delete the user ${user}`, 'Delete the user', async () => {
  const ownRows = async what => (await ask(what, {find: `User:${user}`})).rows.filter(([principal]) => principal.split('\t')[0] === `User:${user}`);
  const [rules, quotas] = await Promise.all([ownRows('acls'), may('describe_configs cluster') ? ownRows('quotas') : []]), confirm = confirmation(user);

  return {
    content: [element('p', '', 'This deletes the user, its rules and its quotas permanently. Its logins end, and its applications stop.'),
      rules.length ? ruleTable(rules) : '', quotas.length ? previewTable(QUOTA_COLUMNS, quotas.map(quotaCells)) : '', confirm.label],
    submit: async () => done(`Deleted the user ${user}.`, await act('user_delete', {name: user, confirm: confirm.confirmed()}))};
}, true);

// ---- rules: each is [principal, effect, operation, resource, name] ----

const RULE_COLUMNS = ['Principal:words', 'Effect:nowrap', 'Operation:words', 'Resource:words'];
const ruleCells = ([principal, effect, operation, resource, name]) =>
  [principal.replace('\t', ' from '), {text: effect, cls: effect === 'deny' ? 'bad' : 'good'}, operation, `${resource} ${name}`];
const ruleTable = rules => previewTable(RULE_COLUMNS, rules.map(ruleCells));
const changeRules = (what, rules) => act(what, {name: rules[0][0], ...Object.fromEntries(rules.map((rule, i) => [`rule.${i}`, rule.slice(1).join()]))});

// The resources that have each operation, as for `streamit acl add`.
const OPERATIONS = {read: /topic|group/, write: /topic|id/, describe: /./, create: /topic/, delete: /topic|group|id/, alter: /topic|cluster/,
  describe_configs: /topic|group|cluster/, alter_configs: /topic|group|cluster/, all: /./};

export const addRules = ({user}) => dialog('Add rules', 'Add', async () => {
  const principal = principalField(user), effect = choice('Effect', 'effect', [['allow', 'allow'], ['deny', 'deny']]);
  const host = field('Only from', 'host', {placeholder: 'any address or subnet'}), preview = having(element('div'), {ariaLive: 'polite'});
  const boxes = Object.keys(OPERATIONS).map(name => field(name, name, {type: 'checkbox'}));
  const names = ['topic', 'group', 'transactional id'].map(name => field(capital(name), name, {placeholder: 'names, prefix* or *'}));
  const cluster = choice('Cluster', 'cluster', [['none', 'no'], ['', 'yes'], ['full', 'full: also its rules']]);

  // Each resource gets a rule for each operation that it has. Nothing that the user has chosen is dropped silently.
  function rules() {
    const resources = [...names.filter(one => /[^\s,]/.test(one.value)), ...cluster.value === 'none' ? [] : [cluster]], operations = boxes.filter(one => one.checked);
    if (!resources.length || !operations.length) throw new Error('Choose operations and resources. A consumer needs read on its topic and its group.');

    const fits = (operation, resource) => OPERATIONS[operation.name].test(resource.name);
    const unused = operations.find(one => !resources.some(resource => fits(one, resource))) ?? resources.find(one => !operations.some(operation => fits(operation, one)));
    if (unused) throw new Error(`No rule results for "${unused.name}": a resource has only some of the operations.`);

    const who = [principalOf(principal).replace(/^\*$/, 'User:*'), host.value.trim()].filter(Boolean).join('\t');
    const namesOf = resource => resource === cluster ? [cluster.value] : [...new Set(resource.value.split(',').map(name => name.trim()).filter(Boolean))];
    return resources.flatMap(resource => namesOf(resource).flatMap(name =>
      operations.filter(one => fits(one, resource)).map(one => [who, effect.value, one.name, resource.name, name])));
  }

  const inputs = element('div', 'inputs', row(principal, effect, host), element('fieldset', '', element('legend', '', 'Operations'), ...boxes.map(one => one.label)),
    row(...names.slice(0, 2)), row(names[2], cluster));
  inputs.oninput = () => {
    try {
      preview.replaceChildren(ruleTable(rules()));
    } catch (error) {
      preview.replaceChildren(note(error.message));
    }
  };
  inputs.oninput();

  const checkUser = await watchUsers();
  return {
    content: [inputs, preview],
    async submit() {
      const added = rules();
      await checkUser(principalOf(principal));
      return done(`Added ${plural(added.length, 'rule')}.`, await changeRules('acl_add', added));
    }};
});

export const removeRule = ({rule}) => dialog('Remove this rule', 'Remove the rule', async () => ({
  content: [ruleTable([rule]), note(`${rule[1] === 'deny' ? 'Without it, the principal may gain rights. ' : ''}The change applies at once, also to open connections.`)],
  submit: async () => done('Removed the rule.', await changeRules('acl_remove', [rule]))}), true);

export const checkRights = ({user}) => dialog('What may a user do on a topic?', 'Check', async view => {
  const principal = principalField(user), topic = field('Topic', 'topic', {required: true}), host = field('From the address', 'host', {placeholder: 'not known'});
  const result = having(element('div'), {ariaLive: 'polite'}), values = () => ({principal: principalOf(principal), topic: topic.value.trim(), host: host.value.trim()});

  view.oninput = () => result.replaceChildren(note('Without an address, a rule for certain hosts counts only if it denies.'));
  view.oninput();

  return {
    content: [row(principal, topic, host), result],
    async submit() {
      const asked = values(), {rows} = await ask('rights', asked);
      if (`${query(asked)}` !== `${query(values())}`) return null;

      result.replaceChildren(previewTable(['Operation:nowrap', 'Result', 'Reason'], rows.map(([operation, isAllowed, reason]) =>
        [operation, {text: isAllowed ? 'allowed' : 'denied', badge: isAllowed ? 'good' : 'bad'}, {text: reason, cls: reason.includes(': ') ? '' : 'dim'}])));
      return null;
    }};
});

// ---- quotas: each is [name, whether that is a client ID, ...rates]; a rate of 0 is not set ----

const RATES = [['producer_byte_rate', 'Produce, bytes/s', '10M'], ['consumer_byte_rate', 'Fetch, bytes/s', '500k'],
  ['request_percentage', 'Percent of a thread', '50'], ['controller_mutation_rate', 'Partitions created or deleted/s', '0.5']];
const QUOTA_COLUMNS = ['Principal:words', 'Client ID:words', 'Produce:n', 'Fetch:n', 'Thread:n wide', 'Partitions/s:n wide'];

const clientsOf = ([name, ofClientId]) => ofClientId ? ['', name] : `${name}\t`.split('\t', 2);
const byteRate = n => `${amount(`${n}`, 'bytes')}/s`;
const quotaCells = quota => [...clientsOf(quota), ...[byteRate, byteRate, n => `${n}%`, String].map((format, i) => figure(quota[i + 2] || null, format))];

export const setQuota = ({quota}) => dialog(quota ? 'Change a quota' : 'Set a quota', 'Apply', async () => {
  const [user, id = ''] = quota ? clientsOf(quota) : [], checkUser = await watchUsers();
  const principal = principalField(user, false), client = field('Client ID', 'client_id', {value: id});
  const shown = (n, i) => i < 2 && n % 1024 === 0 ? n % 2 ** 20 ? `${n / 1024}k` : `${n / 2 ** 20}M` : n;
  const rates = RATES.map(([name, title, example], i) => field(title, name, {defaultValue: quota?.[i + 2] ? shown(quota[i + 2], i) : '', placeholder: `such as ${example}`}));
  principal.disabled = client.disabled = !!quota;

  return {
    content: [quota ? '' : note('Name a principal, a client ID or both. * means each one without a quota of its own.'), row(principal, client),
      row(...rates.slice(0, 2)), row(...rates.slice(2)), note('Each node counts by itself. Client IDs can be faked, so limit untrusted clients by principal.')],
    async submit() {
      const names = [principalOf(principal).replace(/^User:\*$/, '*'), quota ? id : client.value.trim()], changed = rates.filter(one => one.value.trim() !== one.defaultValue);
      if (!names.join('')) throw new Error('Name a principal or a client ID.');
      if (!changed.length) throw new Error('Enter or change a rate.');

      // For the node, 0 removes a rate. Somebody who types it may mean the opposite.
      if (changed.some(one => parseFloat(one.value) === 0)) throw new Error('A rate must be more than 0. Empty its field to remove it.');

      const isSame = row => JSON.stringify(row) === JSON.stringify(quota);
      if (quota && !(await ask('quotas', {find: quota[0]})).rows.some(isSame)) throw new Error('This quota was changed or removed meanwhile. Open this dialog again.');
      await checkUser(names[0]);
      return done('Set the quota.', await act('quota_set', {name: names.filter(Boolean).join('\t'), of_client_id: +!names[0],
        ...Object.fromEntries(changed.map(one => [one.name, one.value.trim() || 0]))}));
    }};
});

export const removeQuota = ({quota}) => dialog('Remove this quota', 'Remove the quota', async () => ({
  content: [previewTable(QUOTA_COLUMNS, [quotaCells(quota)]), note('These clients then get the default quota, if there is one.')],
  async submit() {
    const zeros = Object.fromEntries(RATES.map(([name]) => [name, 0]));
    return done('Removed the quota.', await act('quota_set', {name: quota[0], of_client_id: +quota[1], ...zeros}));
  }}), true);

// ---- the page ----

const userCells = ([user, isSuperuser]) => [user, isSuperuser ? 'superuser' : {text: 'user', cls: 'dim'}];
const userButtons = ([user, isSuperuser]) => [['Rights', 'checkRights', {user}, 'describe acl'], ['Password', 'setPassword', {user}, 'alter user'],
  ...isSuperuser ? [] : [['Add rules', 'addRules', {user}, 'create acl'], ['Delete', 'deleteUser', {user}, 'delete user']]];

const LISTS = [
  {id: 'users', title: 'Users', right: 'describe user', columns: ['User:words', 'Role:nowrap'], cells: userCells, buttons: userButtons,
    controls: [['Create a user', 'createUser', {}, 'create user']]},
  {id: 'acls', title: 'Rules', right: 'describe acl', columns: RULE_COLUMNS, cells: ruleCells, buttons: rule => [['Remove', 'removeRule', {rule}, 'delete acl']],
    controls: [['Check rights', 'checkRights', {}, 'describe acl'], ['Add rules', 'addRules', {}, 'create acl']]},
  {id: 'quotas', title: 'Quotas', right: 'describe_configs cluster', columns: QUOTA_COLUMNS, cells: quotaCells,
    buttons: quota => [['Change', 'setQuota', {quota}, 'alter_configs cluster'], ['Remove', 'removeQuota', {quota}, 'alter_configs cluster']],
    controls: [['Set a quota', 'setQuota', {}, 'alter_configs cluster']]}];

export function userLists() {
  const notice = having(element('p', 'empty'), {id: 'no-users', hidden: true});
  const lists = LISTS.map(list => {
    const view = table(list.id, [...list.columns, ':row-buttons'], {prefix: `${list.id}.`, pageRows: 15});
    return {...list, view, box: having(section(list.title, list.controls.map(args => action(...args)), view), {hidden: true})};
  });

  // @return the reason why a list is missing, or ''
  async function load({id, title, right, cells, buttons, view, box}, find) {
    const answer = may(right) && await ask(id, {find}).catch(error => error.status === 501 ? null : Promise.reject(error));
    box.hidden = !answer;
    if (!answer) return answer === null ? 'This node has no users.' : 'You may not list users and rules.';

    const {found, rows} = answer;
    if (find !== addressArgs().find) return '';
    say(box.note, rows.length < found ? `${count(rows.length)} of ${count(found)}` : count(found));
    view.show(rows.map(one => [JSON.stringify(one), [...cells(one), {text: '', buttons: buttons(one)}]]),
      find ? 'Nothing matches this search.' : `No ${title.toLowerCase()} are stored in the cluster.`);
    return '';
  }

  return {content: [notice, ...lists.map(list => list.box)], async refresh() {
    const [reason] = await Promise.all(lists.map(list => load(list, addressArgs().find)));
    say(having(notice, {hidden: !reason}), reason);
  }};
}
