package confine

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/sockpeer"
	"tidemark/internal/base/wait"
	"tidemark/internal/nbd"
)

const (
	// noteTimeout is how long a domain's qemu waits for the watcher, which notes it if libvirt's hook has not.
	noteTimeout  = 5 * time.Second
	pollInterval = 100 * time.Millisecond
)

// errUnnoted marks the refusals that a newer note can end.
var errUnnoted = errors.New("libvirt's hook and tidemark-guest-watch.service do that, or run `tidemark guest prepare-gateway` as root")

// Scope implements [nbd.Config].Confine.
func (h *Host) Scope(ctx context.Context, conn net.Conn) nbd.Scope {
	ctx, cancel := context.WithTimeout(ctx, noteTimeout)
	defer cancel()
	for {
		d, found, err := h.domainAt(conn)
		switch {
		case errors.Is(err, errUnnoted) && wait.Sleep(ctx, pollInterval):
		case err != nil:
			return func(string) (bool, error) { return false, err }
		case found:
			return rights{domain: d, server: conn.LocalAddr(), granted: h.granted}.check
		default:
			return nil
		}
	}
}

// Refuse returns an error if the client of a TCP connection is a domain's qemu. It is for listeners that give out every disk.
func (h *Host) Refuse(conn net.Conn) error {
	d, found, err := h.domainOverTCP(conn)
	if found {
		return fault.New(fault.Denied, "the domain %s is not admitted at %s: a guest's qemu gets only its own disks", d.Name, conn.LocalAddr())
	}
	return err
}

// domainAt returns the domain at the other end of a connection, if there is one. An error means that this is not known.
func (h *Host) domainAt(conn net.Conn) (d domain, found bool, err error) {
	switch conn.(type) {
	case *net.TCPConn:
		d, found, err = h.domainOverTCP(conn)
	case *net.UnixConn:
		d, found, err = h.domainOverUnix(conn)
	}
	if found && !d.noted() {
		err = fault.New(fault.Denied, "root has not noted the disks of the domain %s: %w", d.Name, errUnnoted)
	}
	return d, found, err
}

func (h *Host) domainOverUnix(conn net.Conn) (_ domain, found bool, _ error) {
	c, err := clientAt(conn)
	if err != nil {
		return domain{}, false, err
	}
	n, err := h.current()
	if err != nil {
		return domain{}, false, err
	}
	return n.domainOf(c)
}

// domainOverTCP finds a domain among the clients that a TCP listener admits by default: root and this process's user. The
// kernel does not tell a socket's process, so the result depends on the socket's control group or on access to qemu's
// descriptors.
func (h *Host) domainOverTCP(conn net.Conn) (_ domain, found bool, _ error) {
	socket, err := sockpeer.OfTCP(conn)
	if err != nil { // it may have sent its requests, and closed
		return domain{}, false, fault.New(fault.Denied, "the client is unknown, because %w", err)
	}
	if socket.User != 0 && int(socket.User) != os.Geteuid() {
		return domain{}, false, nil
	}
	n, err := h.current()
	for _, d := range n.Domains {
		if p := d.Process; p.ID != 0 && p.User == socket.User && (p.hasCgroup(socket.Cgroup) || p.hasSocket(socket.Inode)) {
			return d, true, nil
		}
	}
	return domain{}, false, err
}

// client is the other end of a unix socket.
type client struct {
	user     uint32
	unmapped bool      // user may stand for any user
	lineage  []process // its process, that one's parent, and so on
}

func clientAt(conn net.Conn) (client, error) {
	id, user, err := sockpeer.Of(conn)
	if err != nil {
		return client{}, fault.New(fault.Denied, "the client's process is unknown: %w", err)
	}
	c := client{user: user, unmapped: sockpeer.Unmapped(user), lineage: []process{{hidden: true}}}
	if id == 0 { // it is in another namespace
		return c, nil
	}
	p, runs := inspect(id)
	c.lineage = p.withAncestors()
	// A process can pass its connection on and end, so that its ID goes to another. An older kernel shows that only if the
	// other has another user. Root may have changed its user.
	otherUser := !p.hidden && user != 0 && p.User != user
	if !runs || otherUser || sockpeer.Ended(conn) {
		return client{}, fault.New(fault.Denied, "the process %d, which made this connection, has ended", id)
	}
	return c, nil
}

func (c client) belongsTo(d domain) bool {
	inCgroup := d.Process.Cgroup != "" && d.Process.Cgroup == c.lineage[0].Cgroup
	return inCgroup || slices.ContainsFunc(c.lineage, d.Process.is)
}

// domainOf returns the domain that a client belongs to, if there is one. An error means that this is not known.
func (n note) domainOf(c client) (_ domain, found bool, _ error) {
	for _, fromPidFile := range []bool{false, true} { // what root has noted goes first
		for _, d := range n.Domains {
			if d.fromPidFile == fromPidFile && c.belongsTo(d) {
				return d, true, nil
			}
		}
	}
	var err error
	switch p := c.lineage[0]; {
	case p.Cgroup != "":
		err = fault.New(fault.Denied, "root has not noted the domain of the process %d: %w", p.ID, errUnnoted)
	case c.user == 0:
	case p.hidden || c.unmapped:
		err = fault.New(fault.Denied, "the server cannot see the client's process or user, so the client may be any guest's qemu: "+
			"connect as root, or run the server in the client's pid and user namespaces, and without ProtectProc or hidepid")
	case slices.Contains(n.Users, c.user):
		err = fault.New(fault.Denied, "the process %d has qemu's user %d, and belongs to no domain that root has noted: %w", p.ID, c.user, errUnnoted)
	}
	return domain{}, false, err
}
