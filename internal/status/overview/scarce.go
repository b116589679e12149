package overview

import (
	"strings"
	"syscall"
)

// scarce turns a worry about what could not be opened because of too many open files into one about
// that: it is the same for every directory. Any other worry is returned as it is.
func scarce(w Warning) Warning {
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
