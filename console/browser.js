// Tells the user if the browser is too old. The page loads this module on its own, and it imports
// nothing, because such a browser may fail to parse the others.

export const isSupported = 'any' in AbortSignal && CSS.supports('color', 'light-dark(white, black)')

if (!isSupported) {
  const message = document.createElement('main')
  message.id = 'signin'
  message.textContent =
    'This browser is too old. Confman needs Chrome 123, Edge 123, Firefox 124, Safari 17.5 or newer.'
  document.body.classList.add('signed-out')
  document.body.append(message)
}
