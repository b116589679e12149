package move

import (
	"context"
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"
	"syscall"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/selinux"
)

// denial is what is known of a qemu that may not open the gateway's socket.
type denial struct {
	hypervisor.Confinement
	socket string
	// local is set if the hypervisor is this machine. Only then are the next two known.
	local                 bool
	enforcing, ownsSocket bool
}

// explainAccess adds advice to qemu's failure to open the gateway's socket.
func (m *mover) explainAccess(ctx context.Context, err error) error {
	if err == nil || !strings.Contains(err.Error(), m.Host.Gateway+"': Permission denied") {
		return err
	}
	return fault.New(fault.Denied, "%w; %s", err, m.examineDenial(ctx).advice())
}

// examineDenial finds out what it can about the confinement of the guest's qemu, and about the socket's owner.
func (m *mover) examineDenial(ctx context.Context) denial {
	d := denial{socket: m.Host.Gateway, local: m.Host.Conn.Local()}
	if described, err := m.domain.Describe(ctx, hypervisor.Inactive); err == nil {
		d.Confinement, _ = m.Host.Conn.Confinement(ctx, described.SecLabel) // without it, the advice is more general
	}
	if !d.local {
		return d
	}
	d.enforcing = selinux.Enforcing()
	qemu, err := user.LookupId(d.User)
	if err != nil {
		qemu, err = user.Lookup(d.User)
	}
	if err != nil {
		return d
	}
	d.User = qemu.Username
	if info, err := os.Stat(d.socket); err == nil {
		stat, ok := info.Sys().(*syscall.Stat_t)
		d.ownsSocket = ok && strconv.FormatUint(uint64(stat.Uid), 10) == qemu.Uid
	}
	return d
}

// advice returns what an operator can do about a qemu that may not open the gateway's socket. It names each cause that
// d does not rule out: SELinux, the socket's owner, and AppArmor.
func (d denial) advice() string {
	const module = "qemu may open the socket only with Tidemark's policy module, which tidemark-kvm-setup loads " +
		"(see docs/reference/hypervisors.md#selinux)"
	var causes []string
	switch {
	case d.SELinux && d.enforcing:
		causes = append(causes, "SELinux is enforcing, so "+module)
	case d.SELinux && !d.local:
		causes = append(causes, "if SELinux is enforcing at that host, "+module)
	}
	const forGood = "with SocketUser= in tidemark-gateway.socket"
	switch {
	case d.User == "":
		causes = append(causes, "a running qemu gets no new groups, so make its user the socket's owner, "+forGood)
	case !d.ownsSocket:
		causes = append(causes, fmt.Sprintf("a running qemu gets no new groups, so admit its user: now as with `%s`, and for good %s",
			prose.Words("chown", d.User, d.socket), forGood))
	}
	if d.AppArmor {
		causes = append(causes, "AppArmor must allow qemu the socket, which tidemark-kvm-setup arranges")
	}
	if len(causes) == 0 {
		return fmt.Sprintf("qemu's user %s owns the socket, so check the modes of the socket and of its folders", d.User)
	}
	return strings.Join(causes, "; ")
}
