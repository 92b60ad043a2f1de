// Shows fields of records as columns, in the place of their values. This module is loaded when columns are chosen.

import {loadDecoded} from './decoded.js';
import {headersOf, loadRecord} from './record.js';

const COLUMNS_MAX = 8, CELL_MAX = 256 /* characters */;
const RECORD_MAX = 1 << 20; // bytes; a larger record keeps the preview of its value

const NAME = /"(?:\\[^]|[^"\\])+"|[^\s.=~!<>()&|"']+/g, FIELD = new RegExp(`^(${NAME.source})(\\.(${NAME.source}))*$`);

// Fields as a filter names them, with commas between them. @return a list of {name, subject, path}
function parseFields(source) {
  return (source.match(/("(\\[^]|[^"\\])*"|[^,])+/g) ?? []).map(name => name.trim()).filter(Boolean).map(name => {
    if (!FIELD.test(name) || name === 'header') throw new Error(`Column ${name}: expected a comma between fields such as customer.city or header.source.`);

    const names = name.match(NAME), subject = /^(key|value|header)$/.test(names[0]) ? names.shift() : 'value';
    return {name, subject, path: names.map(one => one[0] === '"' ? JSON.parse(one) : one).join('.')};
  });
}

// JSON as arrays, maps, and the texts of scalars, so that numbers keep their digits. @return undefined if it is not JSON
function treeOf(text) {
  try {
    JSON.parse(text ?? '');
  } catch {
    return undefined;
  }

  const tokens = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s"{}[\],:]+/g);
  let at = 0;
  function next() {
    const token = tokens[at++], items = [];
    if (token !== '[' && token !== '{') return token;

    while (tokens[at] !== ']' && tokens[at] !== '}') items.push(token === '[' ? next() : [JSON.parse(next()), next()]);
    at++;
    return token === '[' ? items : new Map(items);
  }
  return next();
}

function compact(node) {
  if (node instanceof Map) return `{${[...node].map(([name, member]) => `${JSON.stringify(name)}:${compact(member)}`)}}`;
  return Array.isArray(node) ? `[${node.map(compact)}]` : node;
}

// All nodes at a path. Without an index, it leads into all items of an array. A name may contain dots.
function nodesAt(node, names) {
  if (node === undefined || !names.length) return node === undefined ? [] : [node];
  if (node instanceof Map) return names.flatMap((_, i) => nodesAt(node.get(names.slice(0, i + 1).join('.')), names.slice(i + 1)));
  if (!Array.isArray(node)) return [];
  return /^\d+$/.test(names[0]) ? nodesAt(node[Number(names[0])], names.slice(1)) : node.flatMap(item => nodesAt(item, names));
}

// @return the texts of all occurrences of a field
function valuesOf(record, {subject, path}) {
  if (subject === 'header') return record.headers.filter(([name]) => name === path).map(([, value]) => value ?? 'null');

  const part = record[subject];
  if (!path) return [unescaped(part.text ?? 'null')];

  const found = nodesAt(part.tree ??= treeOf(part.text), path.split('.')).slice(0, CELL_MAX);
  return found.map(compact).map(text => text[0] === '"' ? JSON.parse(text) : unescaped(text));
}

const textOf = data => data && new TextDecoder('utf-8', {ignoreBOM: true}).decode(data);

// `list` has the lines of recordLine, and `title` is the heading of their values. `warn(text)` shows a problem, or with '' none.
export class Columns {
  constructor(args, list, title, warn) { having(this, {args, list, title, warn, fields: [], queue: Promise.resolve()}); }

  // Only a record that its preview does not hold is loaded.
  async texts(line, fields) {
    const {partition, row} = line.record, previews = row.slice(2, 4), place = {topic: this.args.topic, partition, offset: row[0]};
    if (sum(previews, part => part?.[0] ?? 0) > RECORD_MAX) return [];

    let parts = previews.map(part => part && previewBytes(part)), decoded = await row.decoded ?? [{}, {}];
    const isWhole = i => decoded[i].format ? !decoded[i].isCut : parts[i]?.length === previews[i]?.[0];
    if (fields.some(({subject}) => subject === 'header') || !isWhole(0) || !isWhole(1)) parts = await loadRecord(place, () => line.isConnected);
    if (decoded.some(part => part.isCut)) decoded = await loadDecoded({...place, keys: this.args.keys}, parts, state.page.closing.signal);

    const [key, value] = decoded.map((part, i) => ({text: part.text ?? textOf(parts[i])}));
    const record = {key, value, headers: headersOf(parts[2]).map(pair => pair.map(textOf))};
    return fields.map(field => {
      const values = valuesOf(record, field);
      field.isFound ||= values.length > 0;
      return values.join(', ').slice(0, CELL_MAX);
    });
  }

  // It throws if the text is invalid.
  choose(text) {
    if (text === this.text) return this.draw();

    this.text = null; // the caller's error stays until the text is valid
    const fields = parseFields(text);
    if (fields.length > COLUMNS_MAX) throw new Error(`There can be at most ${COLUMNS_MAX} columns.`);

    having(this, {text, fields});
    this.list.className = fields.length ? 'with-cells' : '';
    having(this.title, {className: 'cells'}).replaceChildren(...(fields.length ? fields : [{name: 'Value'}]).map(({name}) => element('span', '', name)));
    this.draw();
  }

  // Fill the lines that are new, one at a time.
  draw() {
    for (const line of [...this.list.children].filter(one => one.fields !== this.fields)) {
      const fields = line.fields = this.fields;
      this.queue = this.queue.then(() => this.drawLine(line, fields));
    }

    this.queue = this.queue.then(() => {
      const missing = this.fields.filter(field => field.isFound === false).map(field => field.name);
      if (this.text != null) this.warn(missing.length ? `No record that is shown has ${missing.join(', ')}.` : '');
    });
  }

  async drawLine(line, fields) {
    const isWanted = () => line.isConnected && line.fields === fields;
    const texts = fields.length && isWanted() ? await this.texts(line, fields).catch(() => []) : [];
    if (!isWanted()) return;

    // A record without any of the fields shows its value, and not an empty line.
    const cells = texts.map((text, i) => having(element('span', '', element('span', 'name dim', `${fields[i].name} `), text), {title: visible(text)}));
    line.showValue(texts.some(Boolean) ? element('span', 'data cells', ...cells) : null);
  }
}
