// Package localusers decides which users of this machine may use a TCP listener that asks for no key and no client
// certificate. Every account can connect to loopback, so being local is no right.
package localusers

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/sockpeer"
)

// Rule says which users a listener serves. The zero value admits root and the user of this process.
type Rule struct {
	Groups []user.Group // whose members are admitted too
	All    bool         // every client is admitted, known or not
	// Except may refuse a client whose user is admitted. It may be nil.
	Except func(net.Conn) error
}

// LookupGroup finds a group by its name or number.
func LookupGroup(name string) (user.Group, error) {
	name = strings.TrimSpace(name)
	group, err := user.LookupGroup(name)
	if err != nil {
		group, err = user.LookupGroupId(name)
	}
	if err != nil {
		return user.Group{}, fault.New(fault.Usage, "there is no group %q in /etc/group", name)
	}
	return *group, nil
}

// Admits reports whether the rule admits a user. It reads the groups' members each time, so a change needs no restart.
func (r Rule) Admits(id uint32) bool {
	if r.All || id == 0 || int(id) == os.Geteuid() {
		return true
	}
	if len(r.Groups) == 0 {
		return false
	}
	account, err := user.LookupId(fmt.Sprint(id))
	if err != nil {
		return false
	}
	memberOf, _ := account.GroupIds() // a group that cannot be read admits no user
	return slices.ContainsFunc(r.Groups, func(g user.Group) bool { return slices.Contains(memberOf, g.Gid) })
}

// AdmitsQemu reports whether the rule admits the user under which libvirt runs the qemus of all guests. Each of them can
// then open the disks of the others.
func (r Rule) AdmitsQemu() bool {
	return slices.ContainsFunc([]string{"libvirt-qemu", "qemu"}, func(name string) bool { // Debian's, and the others'
		account, err := user.Lookup(name)
		if err != nil {
			return false
		}
		id, err := strconv.ParseUint(account.Uid, 10, 32)
		return err == nil && r.Admits(uint32(id))
	})
}

// String names the users and groups that the rule admits.
func (r Rule) String() string {
	admitted := []string{"root"}
	if own := os.Geteuid(); own != 0 {
		admitted = append(admitted, Describe(uint32(own)))
	}
	for _, g := range r.Groups {
		admitted = append(admitted, "group "+g.Name)
	}
	return strings.Join(admitted, ", ")
}

// Describe names a user for a message.
func Describe(id uint32) string {
	number := strconv.FormatUint(uint64(id), 10)
	if account, err := user.LookupId(number); err == nil {
		return fmt.Sprintf("user %s (uid %s)", account.Username, number)
	}
	return "uid " + number
}

// Check returns an error with the code Denied if the rule does not admit the other end of a connection. The error names
// the user and the way in. Only TCP is checked: the owner and mode of a unix socket's file have decided already.
func (r Rule) Check(conn net.Conn) error {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	if r.All || conn.LocalAddr().Network() != "tcp" {
		return nil
	}
	switch peer, err := sockpeer.OfTCP(conn); {
	case err != nil:
		return fault.New(fault.Denied, "%s admits only %s, and the user of this client is unknown, because %w: "+
			"other hosts need keys (--listen) or, for NBD, client certificates (--nbd-tls-client-ca)", conn.LocalAddr(), r, err)
	case !r.Admits(peer.User):
		return fault.New(fault.Denied, "%s is not admitted at %s, which admits only %s: "+
			"to admit this user, start the server with --allow-group GROUP, and make the user a member", Describe(peer.User), conn.LocalAddr(), r)
	case r.Except != nil:
		return r.Except(conn)
	}
	return nil
}

// logInterval is how often the same refusal is logged. A refused client may retry without end.
const logInterval = time.Minute

// Guard returns a function that is like [Rule.Check], and also logs the refusals.
func (r Rule) Guard(log *slog.Logger) func(net.Conn) error {
	var mu sync.Mutex
	logged := map[string]time.Time{} // it has few keys for each user and listener
	return func(conn net.Conn) error {
		err := r.Check(conn)
		if err == nil {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		if time.Since(logged[err.Error()]) >= logInterval {
			logged[err.Error()] = time.Now()
			log.Warn("refused a connection", "client", conn.RemoteAddr().String(), "why", err)
		}
		return err
	}
}
