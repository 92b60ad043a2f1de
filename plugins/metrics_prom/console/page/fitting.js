// Checks that a record fits the schemas of the topic to which it is sent. This module is loaded when one is sent.

// The number after a zero byte, with which a key or value with a schema begins; otherwise 0.
export const idOf = data => data?.length >= 5 && data[0] === 0 ? new DataView(data.buffer, data.byteOffset).getInt32(1) : 0;

// The header that names the schema of a part, which then has no prefix. Only the last one counts, and null is as none.
export function idHeaderOf(headers, part) {
  const header = headers.findLast(([name]) => utf8(name) === `__${part}_schema_id`);
  return header?.[1] ? header : null;
}

// The key or value of a record, as it would be with the schema's id before it.
export function framedOf(record, part) {
  const header = record[part] && idHeaderOf(record.headers, part);
  if (!header) return record[part];

  const whole = new Uint8Array(header[1].length + record[part].length);
  whole.set(header[1]);
  whole.set(record[part], header[1].length);
  return whole;
}

// Split what an encoder has returned into the value of that header and the rest. The header also has the indexes of a
// Protobuf message: their count and each of them, as zigzag varints.
export function splitFramed(data, format) {
  let pos = data[0] === 0 ? 5 : 17;
  const varint = () => {
    let value = 0;
    for (let scale = 1, byte = 128; byte > 127; scale *= 128) value += ((byte = data[pos++]) & 127) * scale;
    return value / 2;
  };

  for (let count = format === 'Protobuf' ? varint() : 0; count > 0; count--) varint();
  return [data.subarray(0, pos), data.subarray(pos)];
}

// `parts` are {key, value} as bytes or null, and `schemas` the result of topicSchemas. `isMeant(part, id)` says whether
// the user may send a part without the topic's schema. It throws if the record does not fit.
export async function checkFitting(topic, parts, schemas, isMeant) {
  for (const [part, data] of Object.entries(parts)) {
    const schema = schemas[part], id = idOf(data);
    if (!data || !schema?.encoders.length) continue;

    if (schema.latest.versions?.some(([, one]) => one === id) || await schema.isRecent(id)) {
      await schema.validate(id, data.subarray(5));
    } else if (!isMeant(part, id)) {
      throw new Error(`The ${part} has ${id ? `schema ${id}` : 'no schema'}, but ${topic} uses ${schema.encoders[0].label}. Choose that as its format.`);
    }
  }
}
