// The filter language, as `streamit consume --filter` has it. programs/cli/expression.h has the grammar, and the files
// beside it have the reasons. tests/lib/filter_examples.txt tests both implementations.
//
// A record is {key, value, headers}. A key or value is {text, format}: its text is null for null, and it has a format if
// it was decoded. Headers are pairs of texts.

const DEPTH_MAX = 100, LENGTH_MAX = 128 << 10 /* characters */;
const NUMBER = /^-?\d+(\.\d+)?([eE][+-]?\d+)?$/, INTEGER = /^-?\d+$/;

// ---- JSON ----

// Long integers must not be rounded. They become BigInt, or a string if a signed 64-bit integer cannot hold them.
function exactInteger(_, value, context) {
  if (!/^-?\d{16,}$/.test(context?.source)) return value;

  const integer = context.source.length <= 20 && BigInt(context.source);
  return integer && BigInt.asIntN(64, integer) === integer ? integer : context.source;
}

// @return undefined if the text is not JSON
export function parseJson(text) {
  try {
    return JSON.parse(text, /\d{16}/.test(text) ? exactInteger : undefined);
  } catch {
    return undefined;
  }
}

export const compact = json => JSON.stringify(json, (_, value) => typeof value === 'bigint' ? JSON.rawJSON(`${value}`) : value);
const isContainer = json => typeof json === 'object' && json !== null;

function isEqual(a, b) {
  if (!isContainer(a) || !isContainer(b)) return a === b;

  const names = Object.keys(a), isAlike = Array.isArray(a) === Array.isArray(b) && names.length === Object.keys(b).length;
  return isAlike && names.every(name => Object.hasOwn(b, name) && isEqual(a[name], b[name]));
}

// True if `test` holds for any field at the path `names`. Without an index, a path leads into all elements of an array.
export function someField(json, names, test) {
  if (json === undefined) return false;
  if (!names.length) return test(json);
  if (!isContainer(json)) return false;

  if (Array.isArray(json)) {
    return /^\d+$/.test(names[0]) ? someField(json[Number(names[0])], names.slice(1), test) : json.some(item => someField(item, names, test));
  }

  // A name may contain dots. So try each dot as its end.
  return names.some((_, i) => {
    const name = names.slice(0, i + 1).join('.');
    return Object.hasOwn(json, name) && someField(json[name], names.slice(i + 1), test);
  });
}

// ---- matching ----

const lowerAscii = text => text.replace(/[A-Z]+/g, letters => letters.toLowerCase());
const ORDERS = {'=': [0], '<': [-1], '<=': [-1, 0], '>': [1], '>=': [0, 1]};
const compare = (a, b) => (a > b) - (a < b);

// `number` is a number, a BigInt or a text.
function compareNumbers(number, given) {
  const exact = typeof number !== 'number' && INTEGER.test(number) && INTEGER.test(given) ? BigInt : Number;
  return compare(exact(number), exact(given));
}

// By code points, and not by the UTF-16 units that < compares.
function compareTexts(a, b) {
  let at = 0;
  while (at < a.length && a[at] === b[at]) at++;
  return compare(a.codePointAt(at) ?? -1, b.codePointAt(at) ?? -1);
}

class Comparison {
  constructor({subject, path}, operator, given) {
    const json = parseJson(given), text = given[0] === '"' ? json : given;
    having(this, {subject, path, names: path ? path.split('.') : [], operator, given, json, text, spellings: [lowerAscii(text)]});
  }

  get isOrdering() { return /[<>]/.test(this.operator); }
  isInOrder(order) { return ORDERS[this.operator].includes(order); }

  textMatches(text) {
    if (text === null) return this.operator === '=' && this.given === 'null';
    if (this.operator === '=') return text === this.text || text === this.given;
    if (this.operator === '~') return this.spellings.some(one => lowerAscii(text).includes(one));

    if (!NUMBER.test(this.given)) return this.isInOrder(compareTexts(text, this.text));
    return NUMBER.test(text) && this.isInOrder(compareNumbers(text, this.given));
  }

  fieldMatches(field) {
    if (typeof field === 'string') return this.textMatches(field);
    if (this.operator === '~') {
      return this.textMatches(compact(field)) || (Array.isArray(field) && field.some(item => typeof item === 'string' && this.textMatches(item)));
    }

    if (typeof field === 'number' || typeof field === 'bigint') {
      return NUMBER.test(this.given) && (this.isOrdering || this.json !== undefined) && this.isInOrder(compareNumbers(field, this.given));
    }
    return (!this.isOrdering && isEqual(field, this.json)) || (Array.isArray(field) && field.some(item => this.fieldMatches(item)));
  }

  wholeMatches({text}) {
    const shown = text && unescaped(text);
    return this.textMatches(shown) || (shown !== text && !this.isOrdering && this.textMatches(text));
  }

  matches(record) {
    if (this.subject === 'header') return record.headers.some(([name, value]) => name === this.path && this.textMatches(value));

    const part = record[this.subject];
    if (!this.path && !part.format) return this.wholeMatches(part);
    if (!this.path && !this.isOrdering && this.wholeMatches(part)) return true;
    if (part.text === null) return false;

    if (!('json' in part)) part.json = parseJson(part.text);
    if (part.json === undefined) record.problem ??= `The ${this.subject} is not JSON`;
    else this.sawJson = true;

    return someField(part.json, this.names, field => {
      this.sawField = true;
      return this.fieldMatches(field);
    });
  }
}

// A text alone. It may be copied from an open record, which has a space after each name, or be typed without JSON's escapes.
class TextSearch extends Comparison {
  constructor(text) {
    super({}, '~', JSON.stringify(text));
    this.spellings = [...new Set([text, text.replaceAll('": ', '":'), this.given.slice(1, -1)].map(lowerAscii))];
  }

  matches({key, value, headers}) {
    return this.wholeMatches(key) || this.wholeMatches(value) || headers.flat().some(text => this.textMatches(text));
  }
}

const negation = operand => ({matches: record => !operand.matches(record)});

// ---- parsing ----

const SPACES = /[ \t-\r]*/y, WORD = /[^ \t-\r=~!<>()&|"]+/y, NAME = /[^ \t-\r.=~!<>()&|"']+/y;
const SUBJECT = /(key|value|header)(?![^ \t-\r.=~!<>()&|"'])/y, QUOTED = /"(\\[^]|[^"\\])*"/y;
const NOT = /not(?![^ \t-\r(])/iy, AND = /&&|and(?![^ \t-\r(])/iy, OR = /\|\||or(?![^ \t-\r(])/iy;
const NO_OPERAND = /[=~!<>)&|']|(and|or|not)(?![^ \t-\r()&|])|$/iy;
const OPERAND_END = /[ \t-\r]*(\)|&&|\|\||$)|[ \t-\r]+(and|or)(?![^ \t-\r(])/iy;

// The index of what makes a text without quotes look like an expression, or -1. A keyword alone is a text, as in state=OR.
function mistakeIn(text) {
  const joins = text.search(/^[=~<>!']|[|(]|(?<=[ \t-\r])(&|not(?![^ \t-\r]))|^(and|or|not)[ \t-\r]/i);
  const separator = text.search(/[ \t-\r,;&]|$/), sign = text.slice(separator).search(/[=~<>]/);
  return sign >= 0 && (joins < 0 || separator + sign < joins) ? separator + sign : joins;
}

// Its methods throw at the first mistake. The error has its index in the source as `at`.
class Parser {
  constructor(source, label) { having(this, {source, label, at: 0, depth: 0, comparisons: []}); }

  fail(expected) {
    const {source, at} = this, found = at < source.length ? `"${source.slice(at, at + 60)}"` : 'the end';
    throw having(new Error(`${this.label}: expected ${expected} at position ${[...source.slice(0, at)].length + 1}, found ${found}.`), {at});
  }

  peek(pattern) { return having(pattern, {lastIndex: this.at}).exec(this.source)?.[0]; }
  sees(pattern) { return this.peek(pattern) !== undefined; }

  take(pattern) {
    const found = this.peek(pattern);
    this.at += found?.length ?? 0;
    return found;
  }

  checkQuote() { if (this.sees(/[“”„‘’‚«»]/y)) this.fail('straight double quotes'); }

  quoted() {
    const text = parseJson(this.peek(QUOTED));
    if (text === undefined || /[\0\p{Surrogate}]/u.test(text)) this.fail('a complete JSON string without \\u0000');
    this.take(QUOTED);
    return text;
  }

  field() {
    const subject = this.take(SUBJECT), names = [];
    if (!subject || this.take(/\./y)) {
      do {
        this.checkQuote();
        names.push((this.sees(/"(?!")/y) ? this.quoted() : this.take(NAME)) ?? this.fail('a name'));
      } while (this.take(/\./y));
    } else if (subject === 'header') {
      this.fail('a dot and the name of a header');
    }
    return {subject: subject ?? 'value', path: names.join('.')};
  }

  plain() {
    const start = this.at;
    while (!this.sees(OPERAND_END)) this.take(/[ \t-\r]+|[^]/y);

    const mistake = mistakeIn(this.source.slice(start, this.at));
    if (mistake < 0) return;

    // Other languages write a == 1 and a = 'b'.
    const habit = mistake === 0 && {'=': 'a value after a single =', "'": 'double quotes'}[this.source[start]];
    having(this, {at: start + mistake}).fail(habit || 'plain text');
  }

  comparison() {
    const field = this.field(), mayBeEmpty = !this.take(SPACES);
    const operator = this.take(/[!<>]=|[=~<>]/y) ?? this.fail('=, !=, ~, <, <=, > or >=');

    this.take(SPACES);
    this.checkQuote();
    const start = this.at;
    if (this.sees(/"/y)) this.quoted();
    else this.plain();

    const given = this.source.slice(start, this.at), comparison = new Comparison(field, operator.replace('!', ''), given);
    if (comparison.isOrdering && !NUMBER.test(given) && !/^("|\d{4}-\d\d(?!\d))/.test(given)) {
      having(this, {at: start}).fail('a number, a date or a quoted text');
    }
    if (!given && !mayBeEmpty) this.fail('a text');

    this.comparisons.push(comparison);
    return operator === '!=' ? negation(comparison) : comparison;
  }

  // @return undefined, and stay in place, unless a word or a quoted text stands alone here
  textSearch() {
    const start = this.at, mayBeWord = !this.comparisons.length && !this.sees(SUBJECT);
    const text = this.sees(/"/y) ? this.quoted() : mayBeWord && this.take(WORD);
    if (text !== false && this.sees(OPERAND_END)) return new TextSearch(text);
    this.at = start;
  }

  operand() {
    this.take(SPACES);
    if (!this.sees(NOT) && !this.sees(/\(/y)) {
      this.checkQuote();
      if (this.sees(NO_OPERAND)) this.fail('a condition');
      return this.textSearch() ?? this.comparison();
    }

    if (this.depth++ === DEPTH_MAX) this.fail(`at most ${DEPTH_MAX} levels of nesting`);
    const nested = this.take(/\(/y) ? this.until(/\)/y, '")"') : this.take(NOT) && negation(this.operand());
    this.depth--;
    return nested;
  }

  chain(joiner) {
    const operands = [];
    do {
      operands.push(joiner === OR ? this.chain(AND) : this.operand());
      this.take(SPACES);
    } while (this.take(joiner));

    if (operands.length === 1) return operands[0];
    if (joiner === OR) return {matches: record => operands.some(one => one.matches(record))};
    return {all: operands, matches: record => operands.every(one => one.matches(record))};
  }

  until(closing, name) {
    const tree = this.chain(OR);
    if (this.take(closing) === undefined) this.fail(`"and", "or" or ${name}`);
    return tree;
  }
}

// @return {matches(record), comparisons: all of them, required: the conditions that every match meets}
export function parseFilter(source) {
  const parser = new Parser(source, 'Filter'), allowed = [...source].slice(0, LENGTH_MAX).join('');
  if (allowed !== source) having(parser, {at: allowed.length}).fail(`at most ${count(LENGTH_MAX)} characters`);

  const tree = parser.until(/$/y, 'the end'), requiredOf = node => node.all?.flatMap(requiredOf) ?? (node instanceof Comparison ? [node] : []);
  return {matches: record => tree.matches(record), comparisons: parser.comparisons, required: requiredOf(tree)};
}

// Parse fields with commas between them. @return a list of {name, subject, path}
export function parseFields(source) {
  return (source.match(/("(\\[^]|[^"\\])*"|[^,])+/g) ?? []).map(name => name.trim()).filter(Boolean).map(name => {
    const parser = new Parser(name, `Column ${name}`), field = parser.field();
    if (parser.at < name.length) parser.fail('a comma');
    return {name, ...field};
  });
}
