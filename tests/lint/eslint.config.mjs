/** @file ESLint's settings, for `tests/run/javascript`. */
import js from '@eslint/js';
import jsdoc from 'eslint-plugin-jsdoc';
import globals from 'globals';

/** Files from before the rules for JSDoc. Add none. */
const OLDER = [
  '**/page/{api,dialog,draw,keys,login,main,own,parts,rfb,screens}.js',
  '**/page/screens/{activity,image,machines,overview,screen,storage,users}.js',
  'tests/browser/{access,all,clicks,failures,figures,kit,machines,overview,people,safety,screen,speed,storage,users,vms}.mjs',
];

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    rules: {
      eqeqeq: 'error',
      'no-eval': 'error',
      'no-var': 'error',
      'no-restricted-properties': ['error', ...['innerHTML', 'outerHTML', 'insertAdjacentHTML'].map((property) => ({
        property, message: 'Text must stay text: use h() of draw.js.',
      }))],
    },
  },
  { files: ['tests/**'], languageOptions: { globals: globals.node } },
  {
    ignores: OLDER,
    plugins: { jsdoc },
    rules: {
      'jsdoc/check-param-names': ['error', { checkDestructured: false }],
      'jsdoc/check-tag-names': 'error',
      'jsdoc/require-file-overview': 'error',
      'jsdoc/require-jsdoc': ['error', {
        contexts: [':matches(Program, ExportNamedDeclaration) > VariableDeclaration > VariableDeclarator > ArrowFunctionExpression'],
      }],
      'jsdoc/require-param': ['error', { checkDestructured: false }],
    },
  },
];
