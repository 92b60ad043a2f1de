// The subjects of the node's own schema registry, their versions, and the difference between two of them. This module
// is loaded on its first use. Each exported part returns {content, refresh()}; see schemaPart of pages.js.
//
// Names and texts of schemas are untrusted, like those of records.

const SYNC_WAIT_MS = 12000;
const LINE_WIDTH = 100; // a part of a JSON schema stays in one line if it is no longer
const LINES_MAX = 5000, DIFF_CELLS_MAX = 4e6;
const TYPE_NAMES = {AVRO: 'Avro', JSON: 'JSON Schema', PROTOBUF: 'Protobuf'};
const SUFFIXES = {AVRO: 'avsc', JSON: 'json', PROTOBUF: 'proto'};

export const typeName = type => Object.hasOwn(TYPE_NAMES, type) ? TYPE_NAMES[type] : type;

// The result of the query `subjects`, once the registry has caught up. With `reason`, there is no such thing.
export async function askSubjects(args, closed) {
  const began = performance.now();
  let response = await ask('subjects', args, closed);

  for (let pause = 10; response.retry; pause = Math.min(2 * pause, 500)) {
    if (performance.now() - began > SYNC_WAIT_MS) throw new Error('the schema registry cannot read its topic');
    await sleep(pause);
    response = await ask('subjects', {...args, since: response.since}, closed);
  }
  return response;
}

// Like askSubjects, for a page that has nothing else to show.
async function requireSubjects(args, closed) {
  const response = await askSubjects(args, closed);
  if (response.reason) throw Object.assign(new Error(response.reason), {status: response.configured ? 404 : 501});
  return response;
}

// ---- lists ----

const topicOf = subject => /^([\w.-]+)-(?:key|value)$/.exec(subject)?.[1];
const subjectCell = subject => ({text: subject, href: {subject}});

// A subject may begin with a dash.
const schemaCommand = (label, verb, subject, options) => [label, subject.startsWith('-')
  ? `schema ${verb} ${options} SUBJECT` : `schema ${verb} ${quoted(subject)} ${options}`];

export function subjectList(args, closed) {
  let hasMore = false; // The subjects do not fit into one response, so the node has to search.
  const list = listing('subjects', ['Subject:grow', 'Topic:wide', 'Format:nowrap', 'Versions:n', 'Latest ID:n'], 'Find a subject',
    {onFind: () => hasMore && refresh(state.page, true)});

  return {content: [list, commands(['Register a schema', 'schema create TOPIC-value --file FILE.avsc'])],
    async refresh() {
      const {subjects, more} = await requireSubjects({find: hasMore ? list.wanted() : ''}, closed);
      if (more && !hasMore) {
        hasMore = true;
        if (list.wanted()) return this.refresh();
      }

      list.show(subjects.map(([name, type, versions, id]) => {
        const topic = topicOf(name);
        return [name, [subjectCell(name), topic ? {text: topic, href: {topic}} : '', typeName(type), figure(versions), figure(id, String)]];
      }), noneOf('subjects'), more ? 'Search to find the others.' : '');
    }};
}

export function topicSubjects({topic}, closed) {
  const list = table('subjects', ['Of:nowrap', 'Subject:grow', 'Format:nowrap', 'Version:n', 'ID:n', 'Compatibility:nowrap wide'], {isSortable: false});

  return {content: [element('section', '', list), commands(schemaCommand('Register a schema', 'create', `${topic}-value`, '--file FILE.avsc'))],
    async refresh() {
      const parts = await Promise.all(['key', 'value'].map(async part => ({part, ...await askSubjects({topic, subject: `${topic}-${part}`}, closed)})));
      const rows = parts.filter(({reason}) => !reason).map(({part, type, version, id, compatibility}) =>
        [part, [`${capital(part)}s`, subjectCell(`${topic}-${part}`), typeName(type), version, id, compatibility]]);
      list.show(rows, parts[0].configured === false ? `${capital(parts[0].reason)}.` : `There is no subject ${topic}-key or ${topic}-value.`);
    }};
}

// ---- the lines of a schema ----

// Indent JSON without converting it, so that long numbers keep their digits. A short part, such as a field, is one line.
function jsonLines(text) {
  const tokens = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g).map(token => token === ':' || token === ',' ? `${token} ` : token);
  const opens = token => token === '{' || token === '[', closes = token => token === '}' || token === ']';

  // @return the index of the token that closes a short part, or -1
  const endIfShort = start => {
    for (let i = start, depth = 0, width = 0; (width += tokens[i].length) <= LINE_WIDTH; i++) {
      if (i > start && tokens[i] === '"fields"') break;
      if (!(depth += opens(tokens[i]) - closes(tokens[i]))) return i;
    }
    return -1;
  };

  const lines = [''];
  let depth = 0;
  const add = part => { lines[lines.length - 1] += part; };
  const newLine = change => lines.push('  '.repeat(Math.min(depth += change, 20)));

  for (let i = 0; i < tokens.length; i++) {
    const token = tokens[i], isList = ['"fields"', '"properties"'].includes(tokens[i - 2]);
    const end = opens(token) && (closes(tokens[i + 1]) || (depth > 0 && !isList)) ? endIfShort(i) : -1;
    if (end >= 0) {
      add(tokens.slice(i, end + 1).join(''));
      i = end;
      continue;
    }

    if (closes(token)) newLine(-1);
    add(token === ', ' ? ',' : token);
    if (opens(token) || token === ', ') newLine(+opens(token));
  }
  return lines;
}

function linesOf({type, schema, references}) {
  let lines = schema.trimEnd().split('\n');
  try {
    if (type !== 'PROTOBUF' && JSON.parse(schema)) lines = jsonLines(schema);
  } catch {
    // Another registry may have stored a text that is not JSON. It is shown as it is.
  }

  // Two versions may differ only in these.
  return [...references.map(([name, subject, version]) => `// ${name} is version ${version} of ${subject}`), ...lines];
}

// The difference as rows [tag, line], by the longest common subsequence. A comma at the end of a line does not count.
// If that takes too much memory, all lines between the first and the last change count as changed.
function difference(before, after) {
  const [a, b] = [before, after].map(lines => lines.map(line => line.replace(/,$/, '')));
  let start = 0, n = a.length, m = b.length;
  while (start < n && start < m && a[start] === b[start]) start++;
  for (; n > start && m > start && a[n - 1] === b[m - 1]; m--) n--;

  const width = m - start + 1, cells = (n - start + 1) * width, fits = cells <= DIFF_CELLS_MAX;
  const common = new Uint16Array(fits ? cells : 0), at = (i, k) => (i - start) * width + k - start;
  for (let i = n - 1; fits && i >= start; i--) {
    for (let k = m - 1; k >= start; k--) {
      common[at(i, k)] = a[i] === b[k] ? common[at(i + 1, k + 1)] + 1 : Math.max(common[at(i + 1, k)], common[at(i, k + 1)]);
    }
  }

  const rows = after.slice(0, start).map(line => ['span', line]);
  for (let i = start, k = start; i < n || k < m;) {
    if (fits && i < n && k < m && a[i] === b[k]) {
      rows.push(['span', after[k++]]);
      i++;
    } else if (i < n && (k === m || !fits || common[at(i + 1, k)] >= common[at(i, k + 1)])) {
      rows.push(['del', before[i++]]);
    } else {
      rows.push(['ins', after[k++]]);
    }
  }
  return rows.concat(after.slice(m).map(line => ['span', line]));
}

// ---- one subject ----

// The address has `version`, by default the latest, and `from`, which it is compared with: by default the one before.
export function subjectView({subject, version}, closed) {
  const summary = element('p', 'dim', '\u00a0'), list = table('versions', ['Version', 'ID:n'], {isSortable: false, pageRows: 15});
  const from = having(element('select'), {id: 'from'}), text = having(element('pre'), {id: 'schema', tabIndex: 0, role: 'group', ariaLabel: 'Schema'});
  const compare = element('label', '', 'Compare with ', from), references = element('p'), help = element('div');
  const box = section('Schema', [compare], references, text);
  let shown, drawn;

  async function draw() {
    const base = from.value, wanted = `${shown.version} ${shown.id} ${base}`;
    if (wanted === drawn) return;

    const other = base && await requireSubjects({subject, version: base}, closed);
    if (base !== from.value) return;

    const rows = other ? difference(linesOf(other), linesOf(shown)) : linesOf(shown).map(line => ['span', line]);
    const total = tag => sum(rows, row => +(row[0] === tag));
    text.replaceChildren(...rows.slice(0, LINES_MAX).map(([tag, line]) => element(tag, '', line)),
      ...rows.length > LINES_MAX ? [element('span', 'warn', `${count(rows.length - LINES_MAX)} more lines are left out.`)] : []);
    say(box.note, other ? `${plural(total('ins'), 'line')} added, ${count(total('del'))} removed` : '');
    drawn = wanted;
  }

  from.onchange = () => {
    remember({from: from.value || 'none'});
    draw().catch(error => toast('bad', capital(error.message)));
  };

  return {content: [summary, element('div', 'versions', section('Versions', [], list), box), help],
    async refresh() {
      const response = await requireSubjects({subject, version}, closed), {type, versions} = response, topic = topicOf(subject);
      const isSame = JSON.stringify(response) === JSON.stringify(shown);
      shown = response;
      if (isSame) return draw();

      summary.replaceChildren(visible(`${typeName(type)} · ${plural(versions.length, 'version')} · compatibility ${shown.compatibility}${shown.guid ? ` · GUID ${shown.guid}` : ''}`),
        ...topic ? [' · topic\u00a0', link(topic, {topic})] : []);
      say(box.querySelector('h2'), `Version ${shown.version}, ID ${shown.id}`);
      list.show(versions.map(([number, id], i) => [number, [
        {text: `Version ${number}`, href: {subject, version: number}, more: !i && 'latest', cls: number === shown.version ? 'current' : ''}, id]]));

      references.hidden = !shown.references.length;
      references.replaceChildren('References: ', ...joined(shown.references.map(([, name, number]) => link(name, {subject: name, version: number})), ', '));

      const others = versions.map(([number]) => number).filter(number => number !== shown.version), asked = addressArgs().from;
      from.replaceChildren(new Option('nothing', ''), ...others.map(number => new Option(`version ${number}`, number)));
      from.value = others.find(number => asked ? `${number}` === asked : number < shown.version) ?? '';
      compare.hidden = !others.length;

      const file = `--file FILE.${Object.hasOwn(SUFFIXES, type) ? SUFFIXES[type] : 'avsc'}`;
      help.replaceChildren(commands(schemaCommand('Print this version', 'describe', subject, `--version ${shown.version} --quiet`),
        schemaCommand('Check a change', 'check', subject, file), schemaCommand('Add a version', 'create', subject, file)));
      return draw();
    }};
}
