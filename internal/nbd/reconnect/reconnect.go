// Package reconnect tells a running guest that connects again from a new one. NBD has no sessions that outlast a
// connection, so a server knows a guest only by its process, and over TCP only by a connection that has broken.
package reconnect

import (
	"errors"
	"os"
	"slices"
	"syscall"

	"github.com/prometheus/procfs"

	"tidemark/events"
)

// Users are the NBD clients that have images open, or have not closed them. The caller locks.
type Users []User

// User counts the sessions of one process on an image. The process zero stands for all clients that cannot be identified.
type User struct {
	Image   events.ImageID `json:"image"`
	Process int            `json:"process,omitempty"`
	Open    int            `json:"open,omitempty"`
	Broken  int            `json:"broken,omitempty"`
}

// Expects reports whether a new session of a process continues its use of an image. An open session of an unidentified
// client does not count, because it would admit every other such client.
func (all Users) Expects(image events.ImageID, process int) bool {
	i := all.index(image, process)
	return i >= 0 && (process != 0 || all[i].Broken > 0)
}

// Begin records a new session, which takes the place of one that has broken.
func (all *Users) Begin(image events.ImageID, process int) {
	all.change(image, process, func(u *User) {
		u.Open++
		u.Broken = max(0, u.Broken-1)
	})
}

// End records the end of a session. closed is set if the client has disconnected of its own accord.
func (all *Users) End(image events.ImageID, process int, closed bool) {
	all.change(image, process, func(u *User) {
		u.Open = max(0, u.Open-1)
		if !closed {
			u.Broken++
		}
	})
}

// BreakAll records that the server has restarted.
func (all *Users) BreakAll() {
	for i, u := range *all {
		(*all)[i] = User{Image: u.Image, Process: u.Process, Broken: u.Broken + u.Open}
	}
	all.prune()
}

func (all Users) index(image events.ImageID, process int) int {
	return slices.IndexFunc(all, func(u User) bool { return u.Image == image && u.Process == process })
}

func (all *Users) change(image events.ImageID, process int, f func(*User)) {
	if all.index(image, process) < 0 {
		*all = append(*all, User{Image: image, Process: process})
	}
	f(&(*all)[all.index(image, process)])
	all.prune()
}

// prune drops the users that will not return, before their process ids pass to other programs.
func (all *Users) prune() {
	*all = slices.DeleteFunc(*all, func(u User) bool {
		return u.Open == 0 && (u.Broken == 0 || hasDied(u.Process))
	})
}

// MayPredateServer reports whether a client may have used the server's previous process: it is older than the present one,
// or its age is not known.
func MayPredateServer(process int) bool {
	client, clientErr := startOf(process)
	server, serverErr := startOf(os.Getpid())
	return clientErr != nil || serverErr != nil || client < server
}

// startOf returns when a process has started, in clock ticks since the boot.
func startOf(process int) (uint64, error) {
	proc, err := procfs.NewProc(process)
	if err != nil {
		return 0, err
	}
	stat, err := proc.Stat()
	return stat.Starttime, err
}

func hasDied(process int) bool {
	return process != 0 && errors.Is(syscall.Kill(process, 0), syscall.ESRCH)
}
