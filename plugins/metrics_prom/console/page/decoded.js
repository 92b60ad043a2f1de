// Asks a node for decoded records. This module is loaded when a record has a schema, or a search has a filter.
//
// A decoded key or value is {text, format, id, guid, message, caveat, isCut}, or {reason, lacksRegistry}, or {} if
// there is nothing to decode. Its JSON stays a text, so that numbers keep their digits.

function partOf({reason, lacks_registry: lacksRegistry, text, format, id, guid, message, ...more}) {
  if (reason) return {reason: `Not decoded: ${reason}`, lacksRegistry};
  if (!format) return {};

  const caveat = more.lacks_names ? 'The registry sends no descriptor, so fields have numbers and guessed types' : more.warning;
  return {text, id, guid, message, caveat, isCut: more.is_cut,
    format: format === 'integer' ? format : `${format}, schema ${guid || id}`};
}

// Repeat a request while a registry, the decoder or a quota holds it up.
export async function persist(request) {
  for (let failures = 0; ; await sleep(500)) {
    try {
      return await request();
    } catch (error) {
      if (++failures > retriesOf(error)) throw error;
    }
  }
}

// The query `records` or `record` with decoding; see records.c. Each row gets `decoded`: its key and its value.
export async function askDecoded(what, args, signal) {
  const answer = await ask(what, {...args, decode: 1}, signal);
  if (!args.lines) answer.records.forEach(row => { row.decoded = row.slice(4).map(partOf); });
  return answer;
}

const failed = ([, , key, value], {keys}, {message, status}) => [key, value].map((part, i) =>
  part && (previewBytes(part)[0] <= 1 || (i === 0 && keys === 'int')) ? {reason: `Not decoded: ${message}`, lacksRegistry: status === 501} : {});

// Decode the rows that a query with `args` has returned. @return a map from their offsets to [key, value]
export async function decodeRows(args, rows, signal) {
  const found = new Map(), to = rows.at(-1)[0] + 1, rest = {...args, to, time: null, last: 0};

  try {
    for (let from = rows[0][0]; from < to;) {
      const answer = await persist(() => askDecoded('records', {...rest, from}, signal));
      answer.records.forEach(row => found.set(row[0], row.decoded));
      from = answer.next > from ? answer.next : to;
    }
  } catch (error) {
    rows.filter(([offset]) => !found.has(offset)).forEach(row => found.set(row[0], failed(row, args, error)));
  }
  return found;
}

// All of the JSON of the record at {topic, partition, offset, keys}. `parts` is the result of loadRecord.
// @return [key, value]
export async function loadDecoded(place, parts, signal) {
  const mayHaveId = data => data?.[0] <= 1, hasIdHeader = parts[2] && /__(key|value)_schema_id/.test(new TextDecoder().decode(parts[2]));
  const isWanted = i => mayHaveId(parts[i]) || hasIdHeader || (i === 0 && parts[0] && place.keys === 'int');
  if (!isWanted(0) && !isWanted(1)) return [{}, {}];

  try {
    const [row] = (await persist(() => askDecoded('record', place, signal))).records;
    if (!row) throw new Error('the record has been deleted');
    return row.decoded.map(part => part.isCut ? {reason: 'Not decoded: the JSON has more than 4 MiB. Use streamit consume'} : part);
  } catch (error) {
    return [0, 1].map(i => isWanted(i) ? {reason: `Not decoded: ${error.message}`, lacksRegistry: error.status === 501} : {});
  }
}

// Check a filter. A mistake is thrown, with its index as `at`. @return the arguments of a search with it
export async function filterArgs({topic, filter}, signal) {
  try {
    const {mistake, position} = await persist(() => ask('filter', {topic, filter}, signal));
    if (mistake) throw having(new Error(`Filter: ${mistake}.`), {at: [...filter].slice(0, position - 1).join('').length});
    return {};
  } catch (error) {
    if (error.status === 414 || error.status === 431) throw new Error('The filter is too long for the console. Use streamit consume.');

    // Without the plugin serde, a node still finds a key or a word in the stored bytes.
    const [, key, text] = /^(?:key *= *([\w.:@/-]+)|([\w.:@/-]+))$/.exec(filter) ?? [];
    if (error.status !== 501 || !(key || text)) throw error;
    return {filter: null, key, text};
  }
}
