package guest

import "strings"

// libvirt passes on nothing of the hook but its words, so this file reads those words. They must not change, because
// a command or a watcher may be of another release than the hook.

// notYet is in each refusal of the hook that waiting can end.
const notYet = "cannot start yet"

// isNotYet reports whether the hook has refused a start for a cause that waiting can end.
func isNotYet(err error) bool { return strings.Contains(err.Error(), notYet) }

// isFromHook reports whether the hook has refused a start.
func isFromHook(err error) bool { return strings.Contains(err.Error(), HookFile) }

// RefusedByHook reports whether the hook has refused to start a domain with this label.
func (l Label) RefusedByHook(err error) bool { return strings.Contains(err.Error(), l.Directory) }

// startFailure returns why a guest's start has failed, in one line. If Tidemark's hook has refused the start, the
// result is only the hook's message, because a report to a site has no room for the text that libvirt puts before it.
func startFailure(err error) string {
	text := strings.Join(strings.Fields(err.Error()), " ")
	_, call, _ := strings.Cut(text, HookFile)
	if _, words, found := strings.Cut(call, " tidemark: "); found {
		return words
	}
	return text
}
