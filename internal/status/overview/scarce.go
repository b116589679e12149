package overview

import (
	"strings"
	"syscall"
)

// mergeFileLimit replaces a warning caused by too many open files with one about that limit, which is identical for
// every directory. It returns any other warning unchanged.
func mergeFileLimit(w Warning) Warning {
	_, limit, found := strings.Cut(w.Message, syscall.EMFILE.Error())
	if !found {
		return w
	}
	limit, _, _ = strings.Cut(limit, ";") // what follows is about one directory
	return Warning{Grave, Attention{
		"open files", syscall.EMFILE.Error() + limit + "; not every directory can be opened",
		"raise LimitNOFILE of the unit, or ulimit -n where the process is started, and start it again",
	}}
}
