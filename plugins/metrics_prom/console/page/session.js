'use strict';
// Who is logged in, what that user may do, and the login page.
//
// The node exchanges a password for one of its ordinary tokens. The page keeps that in the storage of its tab, and sends
// it as a header. A browser never adds such a header by itself, so no other page can use the login.
//
// A right is an operation and a kind of resource, such as 'delete topic' or 'describe cluster'. session.c lists them.
//   may('write topic')                             on the topic or group of this page
//   may('write topic', await rightsOn({topic}))    on another one
//   needing(element, 'write topic')                shows an element only with the right; `action` takes rights too

const session = {
  token: storedToken(),
  isPassword: false, // the token is the password itself, which a logout must not revoke
  user: null,      // the principal; null without a login
  hasAuth: null,   // the node has an auth plugin; null until it has said so
  rights: [],      // null: there are no limits
  about: '',       // the topic or group of `rights`, as a query
  isLocked: false, // the login page is shown, and nothing is polled
};

// Read the token, or replace it; '' removes it. If the browser forbids storage, a login lasts until the next reload.
function storedToken(token) {
  try {
    if (token === '') sessionStorage.removeItem('token');
    else if (token) sessionStorage.setItem('token', token);
    return sessionStorage.getItem('token') ?? '';
  } catch {
    return '';
  }
}

const bearer = token => token ? {Authorization: `Bearer ${token}`} : {};

// As fetch, with the token. The login page appears when the node no longer accepts it.
async function fetchAsUser(url, options) {
  const {token} = session, response = await fetch(url, {...options, headers: {...options.headers, ...bearer(token)}});
  if (response.status !== 401) return response;

  const {error = ''} = await response.clone().json().catch(() => ({}));
  if (token === session.token && !session.isLocked) showLogin({reason: token || session.user ? error : ''});
  return response;
}

// ---- rights ----

const may = (right, rights = session.rights) => rights?.includes(right) ?? true;
const rightsToSee = () => `${session.rights?.filter(right => /^(read|describe)/.test(right))}`;
const rightsOn = async resource => session.rights && (await ask('session', resource)).rights;

// One of the rights is enough.
function needing(out, ...rights) {
  if (rights.length) out.dataset.needs = rights;
  out.classList.toggle('forbidden', rights.length > 0 && !rights.some(right => may(right)));
  return out;
}

function showSession() {
  for (const one of document.querySelectorAll('[data-needs]')) needing(one, ...one.dataset.needs.split(','));

  document.body.classList.toggle('locked', session.isLocked);
  say($('user'), session.user?.replace(/^User:/, '') ?? '');

  // A certificate or a proxy logs in with every request, and the page cannot end that.
  const other = session.user ? 'Change user' : 'Log in';
  $('account').hidden = !session.hasAuth;
  say($('login'), session.token ? 'Log out' : other);
}

// Ask for the user, and for the rights on the cluster and on the topic or group in the address.
async function pollSession() {
  if (session.hasAuth === false) return;

  // The rights on a subject are those on its topic.
  const {subject, topic = subject?.replace(/-(key|value)$/, ''), group} = addressArgs(), about = `${query({topic, group})}`;
  if (about !== session.about) {
    having(session, {about, rights: session.rights?.filter(right => !/ (topic|group)$/.test(right)) ?? null});
    showSession();
  }

  try {
    const {user, auth, rights} = await ask('session', {topic, group});
    if (about !== session.about || session.isLocked) return;
    having(session, {user, hasAuth: auth, rights: auth ? rights : null});
  } catch (error) {
    if (error.status === 403 && error.login) return showLogin(); // anonymous clients cannot use this host name
    throw error;
  }
  showSession();
}

// ---- the login page ----

// The secret is in the body, because a proxy or the browser may add an Authorization of its own.
const postSecret = async (url, body) =>
  bodyOf(await fetch(url, {method: 'POST', headers: {'StreamIt-Action': '1'}, body, signal: AbortSignal.timeout(15000)}));

// @return the token
const exchange = async (name, password) => (await postSecret('console/login', `${name}\0${password}`)).token;

async function logIn(token, isKept) {
  const {user} = await bodyOf(await fetch('console/session', {headers: bearer(token), signal: AbortSignal.timeout(15000)}));
  if (isKept) storedToken(token);

  // Nothing that one user has loaded or typed may reach the next one.
  if (session.user && user !== session.user) return location.reload();

  having(session, {token, isPassword: !isKept, user, isLocked: false, hasAuth: true});
  state.page = null;
  wake?.();
}

function loginForm(hasToken, reason, isOptional) {
  const input = (title, properties) => element('label', '', title,
    having(element('input'), {required: true, autocapitalize: 'off', spellcheck: false, ...properties}));
  const fields = hasToken ? [input('Token', {name: 'token', type: 'password', autocomplete: 'off', pattern: '\\s*[!-~]+\\s*'}),
    element('p', 'dim', 'A token from "streamit login", or from your identity provider.')]
    : [input('User', {name: 'user', autocomplete: 'username', value: session.user?.replace(/^\w+:/, '') ?? ''}),
      input('Password', {name: 'password', type: 'password', autocomplete: 'current-password'})];

  const problem = having(element('p', 'notice', capital(reason)), {role: 'alert', hidden: !reason});
  const form = element('form', 'login', element('h1', '', 'Log in'), problem,
    isSecureContext ? '' : element('p', 'notice', 'This page does not use HTTPS. Others on the network can read what you enter.'),
    ...fields, having(element('button', '', 'Log in'), {type: 'submit'}),
    button(hasToken ? 'Use a password' : 'Use a token', () => loginForm(!hasToken, '', isOptional)),
    isOptional ? button('Cancel', () => location.reload()) : '');

  form.onsubmit = async event => {
    event.preventDefault();
    if (form.ariaBusy) return;

    const {user, password, token} = form.elements, secret = token ?? password;
    form.ariaBusy = 'true';
    try {
      // An auth plugin without users returns the password itself as the token. That is never stored.
      const issued = token?.value.trim() ?? await exchange(user.value.trim(), password.value);
      await logIn(issued, issued !== password?.value);
    } catch (error) {
      having(problem, {hidden: false, className: 'problem'});
      say(problem, error.status ? capital(error.message) : 'The node does not answer.');
      if (error.status === 501) problem.append('. ', having(link('Let the browser ask for the password', {}), {href: 'console/login'}));
      form.ariaBusy = null;
      secret.focus();
      secret.select();
    }
  };

  $('page').replaceChildren(form);
  [...form.elements].find(one => !one.value).focus();
}

// The address stays, so a shared link leads to its page after the login.
function showLogin({reason = '', isOptional = false} = {}) {
  having(session, {token: storedToken(''), isLocked: true});
  state.page?.closing.abort();
  document.title = 'Log in – StreamIt';
  showSession();
  loginForm(false, reason, isOptional);
}

// The tab forgets the token even if the node cannot revoke it. The reload discards all that the user has seen.
async function logOut() {
  storedToken('');
  try {
    if (!session.isPassword) await postSecret('console/logout', session.token);
  } catch (error) {
    const cause = error.status ? error.message : 'the node does not answer';
    if (error.status !== 401) return showLogin({reason: `this tab has forgotten the token, but could not revoke it: ${cause}`});
  }
  location.reload();
}

$('login').onclick = () => session.token ? logOut() : showLogin({isOptional: true});

// The button Back must not restore a page, with its token, from before a logout.
addEventListener('pageshow', event => event.persisted && location.reload());
