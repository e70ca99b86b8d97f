// @ts-check
/** What somebody who has signed in can do for themselves: another password, and signing out. */
import { change } from './api.js';
import { open } from './dialog.js';
import { button, words } from './parts.js';

/** Buttons for the header. @param {{ name: string, has_password: boolean } | undefined} me */
export const own = (me) => (me?.has_password ? [`${me.name} `, button('Change password', setPassword), button('Sign out', signOut)] : []);

function setPassword() {
  open({
    title: 'Change your password',
    verb: 'Change',
    fields: [
      { name: 'old', label: 'Password now', type: 'password' },
      { name: 'new', label: 'New password', type: 'password', hint: 'at least 8 characters' },
      { name: 'again', label: 'The new one again', type: 'password' },
    ],
    act: async ({ again, ...passwords }) => {
      if (again !== passwords.new) throw new Error('The new passwords differ.');
      await change('POST', 'me/password', passwords);
    },
    done: () => 'You have another password. Other browsers have to sign in again',
  });
}

async function signOut() {
  try {
    await change('POST', 'logout');
    location.replace('/login');
  } catch (error) {
    open({ title: 'The sign-in has not ended on the server', verb: 'Close', text: () => words(/** @type {Error} */ (error).message) });
  }
}
