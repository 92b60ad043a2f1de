// Shows fields of records as columns, in the place of their values. This module is loaded when columns are chosen.

import {compact, parseFields, parseJson, someField} from './filter.js';
import {shownRecord} from './matches.js';
import {loadRecord} from './record.js';

const COLUMNS_MAX = 8, CELL_MAX = 256 /* characters */;
const RECORD_MAX = 1 << 20; // bytes; a larger record keeps the preview of its value

// @return the texts of all occurrences of a field
function valuesOf(record, {subject, path}) {
  if (subject === 'header') return record.headers.filter(([name]) => name === path).map(([, value]) => value ?? 'null');

  const part = record[subject], found = [];
  if (!path) return [unescaped(part.text ?? 'null')];

  someField(part.json ??= parseJson(part.text), path.split('.'), field => found.push(typeof field === 'string' ? field : compact(field)) > CELL_MAX);
  return found;
}

// `list` has the lines of recordLine, and `title` is the heading of their values. `warn(text)` shows a problem, or with '' none.
export class Columns {
  constructor(args, decode, list, title, warn) { having(this, {args, decode, list, title, warn, fields: [], queue: Promise.resolve()}); }

  // Only a record that its preview does not hold is loaded.
  async texts(line, fields) {
    const {partition, row: [offset, , ...previews]} = line.record, {topic, keys} = this.args;
    if (sum(previews, part => part?.[0] ?? 0) > RECORD_MAX) return [];

    const starts = previews.map(part => part && previewBytes(part));
    const isWhole = fields.every(({subject}) => subject !== 'header') && starts.every((data, i) => data?.length === previews[i]?.[0]);
    const parts = isWhole ? starts : await loadRecord({topic, partition, offset}, () => line.isConnected);
    const record = await shownRecord(parts, this.decode, keys === 'int');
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
