// Validates the JSON of a record against a JSON Schema, from draft 4 to 2020-12. This module is loaded when one is sent.
//
// It refuses only what certainly violates the schema. It ignores `format`, the keywords unevaluated* and $dynamicRef,
// and a reference that it cannot resolve. Numbers are compared as doubles.

const STEPS_MAX = 1e6, DEPTH_MAX = 500;

const isObject = value => typeof value === 'object' && value !== null && !Array.isArray(value);
const typeOf = value => value === null ? 'null' : Array.isArray(value) ? 'array' : typeof value;
const canonical = value => JSON.stringify(value, (_, part) => isObject(part) ? Object.fromEntries(Object.entries(part).sort(([x], [y]) => x < y ? -1 : 1)) : part);

// Each yields the reasons why a value of its type does not fit, without looking into the value's parts.
const LIMITS = {
  *number(n, {minimum, maximum, exclusiveMinimum: above, exclusiveMaximum: below, multipleOf}) {
    if (n < minimum) yield `it must be at least ${minimum}`;
    if (n > maximum) yield `it must be at most ${maximum}`;

    // In draft 4, these two are booleans.
    if (above === true ? n === minimum : above !== false && n <= above) yield `it must be more than ${above === true ? minimum : above}`;
    if (below === true ? n === maximum : below !== false && n >= below) yield `it must be less than ${below === true ? maximum : below}`;

    const times = n / multipleOf;
    if (Math.abs(times - Math.round(times)) > 4 * Number.EPSILON * Math.abs(times)) yield `it must be a multiple of ${multipleOf}`;
  },
  *string(text, {minLength, maxLength}) {
    if ([...text].length < minLength) yield `it needs at least ${plural(minLength, 'character')}`;
    if ([...text].length > maxLength) yield `it may have at most ${plural(maxLength, 'character')}`;
  },
  *array(items, {minItems, maxItems, uniqueItems}) {
    if (items.length < minItems) yield `it needs at least ${plural(minItems, 'item')}`;
    if (items.length > maxItems) yield `it may have at most ${plural(maxItems, 'item')}`;
    if (uniqueItems && new Set(items.map(canonical)).size < items.length) yield 'its items must differ';
  },
  *object(value, {required, minProperties, maxProperties}) {
    for (const name of Array.isArray(required) ? required : []) if (!Object.hasOwn(value, name)) yield `the field ${name} is missing`;
    if (Object.keys(value).length < minProperties) yield `it needs at least ${plural(minProperties, 'field')}`;
    if (Object.keys(value).length > maxProperties) yield `it may have at most ${plural(maxProperties, 'field')}`;
  }};

class Validator {
  // `documents` maps the name of each reference to its schema.
  constructor(documents) {
    this.documents = documents;
    this.steps = 0;
    this.doubts = 0;
  }

  // Note that a part of the schema was not checked.
  doubt() { this.doubts++; }

  // @return whether the value fits, or undefined if that is not certain
  fits(schema, value, at) {
    const before = this.doubts;
    if (!this.errors(schema, value, at).next().done) return false;
    return this.doubts === before || undefined;
  }

  matches(pattern, text) {
    try {
      return new RegExp(pattern, 'u').test(text);
    } catch {
      return this.doubt(); // it is in the dialect of another language
    }
  }

  *reference(ref, value, at) {
    const [name, pointer = ''] = ref.split('#'), root = name ? this.documents.get(name) : at.root;
    const steps = pointer.split('/').slice(1).map(step => decodeURIComponent(step).replaceAll('~1', '/').replaceAll('~0', '~'));
    const target = /^(\/|$)/.test(pointer) ? steps.reduce((part, step) => part?.[step], root) : undefined;

    if (target === undefined) this.doubt();
    else yield* this.errors(target, value, {...at, root});
  }

  *array(schema, items, at) {
    const first = Array.isArray(schema.items) ? schema.items : schema.prefixItems ?? [];
    const rest = Array.isArray(schema.items) ? schema.additionalItems : schema.items;
    for (const [i, item] of items.entries()) yield* this.errors(first[i] ?? rest, item, {...at, path: [...at.path, i]});

    if (schema.contains === undefined) return;
    const results = items.map(item => this.fits(schema.contains, item, at));
    if (results.filter(fits => fits !== false).length < (schema.minContains ?? 1)) yield [at, 'too few items fit "contains"'];
    if (results.filter(Boolean).length > schema.maxContains) yield [at, 'too many items fit "contains"'];
  }

  *object(schema, value, at) {
    const {properties = {}, patternProperties = {}} = schema;

    for (const [name, part] of Object.entries(value)) {
      const inner = {...at, path: [...at.path, name]};
      const patterns = Object.keys(patternProperties).map(pattern => [this.matches(pattern, name), patternProperties[pattern]]);
      const isNamed = Object.hasOwn(properties, name), isAdditional = !isNamed && patterns.every(([matches]) => matches === false);

      if (isNamed) yield* this.errors(properties[name], part, inner);
      for (const [matches, one] of patterns) if (matches) yield* this.errors(one, part, inner);
      if (isAdditional) yield* this.errors(schema.additionalProperties, part, inner);
      yield* this.errors(schema.propertyNames, name, inner);
    }

    for (const [name, needs] of [schema.dependencies, schema.dependentRequired, schema.dependentSchemas].flatMap(all => Object.entries(all ?? {}))) {
      if (Object.hasOwn(value, name)) yield* this.errors(Array.isArray(needs) ? {required: needs} : needs, value, at);
    }
  }

  *combinations(schema, value, at) {
    const [any, one] = [schema.anyOf, schema.oneOf].map(list => list?.map(branch => this.fits(branch, value, at)));

    for (const part of schema.allOf ?? []) yield* this.errors(part, value, at);
    if ([any, one].some(results => results?.every(fits => fits === false))) yield [at, 'it fits none of the alternatives'];
    if (one?.filter(Boolean).length > 1) yield [at, 'it fits several alternatives of "oneOf"'];
    if (schema.not !== undefined && this.fits(schema.not, value, at)) yield [at, 'it fits what "not" excludes'];
    if (schema.if !== undefined) yield* this.errors({true: schema.then, false: schema.else}[this.fits(schema.if, value, at)], value, at);
  }

  // Yields [place, reason] for each violation. A place is {root: the document of the schema, path: in the value, depth}.
  *errors(schema, value, outer) {
    if (schema === false) yield [outer, 'it is not allowed'];
    if (!isObject(schema)) return;

    const at = {...outer, depth: outer.depth + 1, root: /^[^#]/.test(schema.$id ?? '') ? schema : outer.root};
    if (++this.steps > STEPS_MAX || at.depth > DEPTH_MAX) return this.doubt();
    if (Object.keys(schema).some(key => /^(unevaluated|\$dynamicRef|\$recursiveRef|format$)/.test(key))) this.doubt();

    if (typeof schema.$ref === 'string') {
      yield* this.reference(schema.$ref, value, at);
      if (!/20\d\d-\d\d/.test(outer.root.$schema)) return; // up to draft 7, the keywords beside it do not count
    }

    const type = typeOf(value), types = [schema.type ?? type].flat(), allowed = 'const' in schema ? [schema.const] : schema.enum;
    if (!types.includes(type) && !(types.includes('integer') && Number.isInteger(value))) yield [at, `expected ${types.join(' or ')}, not ${type}`];
    if (allowed && !allowed.map(canonical).includes(canonical(value))) yield [at, `expected ${allowed.slice(0, 5).map(canonical).join(' or ')}`];
    for (const reason of LIMITS[type]?.(value, schema) ?? []) yield [at, reason];

    if (type === 'string' && schema.pattern && this.matches(schema.pattern, value) === false) yield [at, `it must match ${schema.pattern}`];
    if (type === 'array' || type === 'object') yield* this[type](schema, value, at);
    yield* this.combinations(schema, value, at);
  }
}

// @return the first violation as a text, or null
export function violationOf(root, value, documents = new Map()) {
  const [at, reason] = new Validator(documents).errors(root, value, {root, path: [], depth: 0}).next().value ?? [];
  return at ? `${at.path.length ? `field ${at.path.join('.')}: ` : ''}${reason}` : null;
}
