package hypervisor

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"uuid"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"
)

// Domain is a domain of one host. libvirt finds it by its UUID, so it never means a later domain of the same name.
type Domain struct {
	conn *Conn
	ref  libvirt.Domain
}

// Domains lists the host's domains, running or not, by name.
func (c *Conn) Domains(ctx context.Context) ([]*Domain, error) {
	return call(ctx, c, func() ([]*Domain, error) {
		refs, _, err := c.rpc.ConnectListAllDomains(1, 0)
		domains := make([]*Domain, len(refs))
		for i, ref := range refs {
			domains[i] = &Domain{c, ref}
		}
		slices.SortFunc(domains, func(a, b *Domain) int { return strings.Compare(a.Name(), b.Name()) })
		return domains, err
	})
}

func (c *Conn) domain(ctx context.Context, find func() (libvirt.Domain, error)) (*Domain, error) {
	ref, err := call(ctx, c, find)
	if err != nil {
		return nil, err
	}
	return &Domain{c, ref}, nil
}

// Domain finds a domain by its name, or fails with [ErrNotFound].
func (c *Conn) Domain(ctx context.Context, name string) (*Domain, error) {
	return c.domain(ctx, func() (libvirt.Domain, error) { return c.rpc.DomainLookupByName(name) })
}

// DomainByUUID finds a domain by its UUID, or fails with [ErrNotFound].
func (c *Conn) DomainByUUID(ctx context.Context, id string) (*Domain, error) {
	parsed, err := uuid.Parse(id)
	if err != nil {
		return nil, fmt.Errorf("the domain's UUID %q: %w", id, err)
	}
	return c.domain(ctx, func() (libvirt.Domain, error) { return c.rpc.DomainLookupByUUID(libvirt.UUID(parsed)) })
}

// Define creates or replaces a persistent definition. A running domain takes it at its next start.
func (c *Conn) Define(ctx context.Context, xml string) (*Domain, error) {
	return c.domain(ctx, func() (libvirt.Domain, error) { return c.rpc.DomainDefineXML(xml) })
}

// resolvedAtStart matches the parts of a valid definition for which only a real start can make a command line: it looks
// USB devices up, and asks numad.
var resolvedAtStart = regexp.MustCompile(`(?s)<hostdev\s[^>]*type=['"]usb['"].*?</hostdev>|<numatune>.*?</numatune>|\splacement=['"]auto['"]`)

// Validate fails if libvirt would not define the domain, or could not make qemu's command line for it. libvirt keeps nothing
// of it and calls no hook, so a domain of the same name or UUID is not affected. It does not look for files or networks.
func (c *Conn) Validate(ctx context.Context, xml string) error {
	xml = resolvedAtStart.ReplaceAllString(xml, "")
	_, err := call(ctx, c, func() (string, error) { return c.rpc.ConnectDomainXMLToNative("qemu-argv", xml, 0) })
	return err
}

// StartFlags say how a domain starts.
type StartFlags uint32

// The flags of a start.
const (
	// StartPaused leaves the guest's CPUs stopped.
	StartPaused = StartFlags(libvirt.DomainStartPaused)
	// AutoDestroy makes libvirt destroy the domain when this connection ends.
	AutoDestroy = StartFlags(libvirt.DomainStartAutodestroy)
)

// Create starts a transient domain, which libvirt forgets when it stops.
func (c *Conn) Create(ctx context.Context, xml string, flags StartFlags) (*Domain, error) {
	return c.domain(ctx, func() (libvirt.Domain, error) { return c.rpc.DomainCreateXML(xml, libvirt.DomainCreateFlags(flags)) })
}

// Name returns the name that the domain had when it was found.
func (d *Domain) Name() string { return d.ref.Name }

// UUID returns the domain's UUID, as libvirt writes it.
func (d *Domain) UUID() string { return uuid.UUID(d.ref.UUID).String() }

// View selects one of a domain's descriptions. Views combine with |.
type View uint32

// The views of a domain.
const (
	// Live describes the domain as it runs, or its definition if it is stopped.
	Live View = 0
	// Inactive is the definition that the next start uses.
	Inactive = View(libvirt.DomainXMLInactive)
	// Secure includes the passwords of consoles. XML that will be defined again needs it.
	Secure = View(libvirt.DomainXMLSecure)
	// Migratable leaves out defaults that an older libvirt would refuse.
	Migratable = View(libvirt.DomainXMLMigratable)
)

// XML returns the domain's description.
func (d *Domain) XML(ctx context.Context, view View) (string, error) {
	return call(ctx, d.conn, func() (string, error) { return d.conn.rpc.DomainGetXMLDesc(d.ref, libvirt.DomainXMLFlags(view)) })
}

// Describe returns the domain's description, parsed.
func (d *Domain) Describe(ctx context.Context, view View) (*libvirtxml.Domain, error) {
	xml, err := d.XML(ctx, view)
	if err != nil {
		return nil, err
	}
	parsed := new(libvirtxml.Domain)
	return parsed, parsed.Unmarshal(xml)
}

// State says whether a domain runs.
type State string

// The states of a domain.
const (
	Running State = "running" // also while it shuts down
	Paused  State = "paused"  // also if the guest has suspended itself
	Crashed State = "crashed" // the guest has panicked, and its qemu is kept
	Stopped State = "stopped"
)

// Active reports whether the domain has a qemu process, which holds its disks.
func (s State) Active() bool { return s != Stopped }

// State returns the domain's state. A transient domain that has stopped gives [ErrNotFound].
func (d *Domain) State(ctx context.Context) (State, error) {
	return call(ctx, d.conn, func() (State, error) {
		code, _, err := d.conn.rpc.DomainGetState(d.ref, 0)
		if err != nil {
			return "", err
		}
		switch libvirt.DomainState(code) {
		case libvirt.DomainShutoff:
			return Stopped, nil
		case libvirt.DomainPaused, libvirt.DomainPmsuspended:
			return Paused, nil
		case libvirt.DomainCrashed:
			return Crashed, nil
		case libvirt.DomainNostate, libvirt.DomainRunning, libvirt.DomainBlocked, libvirt.DomainShutdown:
		}
		return Running, nil
	})
}

// Start starts a defined domain.
func (d *Domain) Start(ctx context.Context) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainCreate(d.ref) })
}

// Shutdown asks the guest to shut down, and does not wait. A guest that is still booting may miss the request.
func (d *Domain) Shutdown(ctx context.Context) error {
	return d.stop(ctx, d.conn.rpc.DomainShutdown)
}

// Destroy cuts the domain's power, if it is on.
func (d *Domain) Destroy(ctx context.Context) error {
	return d.stop(ctx, d.conn.rpc.DomainDestroy)
}

// stop sends a request that stops the domain. It ignores a failure if the domain has stopped anyway.
func (d *Domain) stop(ctx context.Context, request func(libvirt.Domain) error) error {
	return d.conn.do(ctx, func() error {
		failure := request(d.ref)
		if failure == nil {
			return nil
		}
		active, err := d.conn.rpc.DomainIsActive(d.ref)
		if libvirt.IsNotFound(err) || (err == nil && active == 0) {
			return nil
		}
		return failure
	})
}

// Suspend stops the guest's CPUs.
func (d *Domain) Suspend(ctx context.Context) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainSuspend(d.ref) })
}

// Resume lets a paused guest go on.
func (d *Domain) Resume(ctx context.Context) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainResume(d.ref) })
}

// Undefine removes the definition, with its UEFI variables, TPM state and saved memory. It removes no disk.
func (d *Domain) Undefine(ctx context.Context) error {
	version, err := d.conn.Version(ctx)
	if err != nil {
		return err
	}
	flags := libvirt.DomainUndefineNvram | libvirt.DomainUndefineManagedSave
	if version >= 8_009_000 { // without this flag, a TPM with persistent_state stays
		flags |= libvirt.DomainUndefineTpm
	}
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainUndefineFlags(d.ref, flags) })
}

// is asks libvirt a question about the domain, and reports whether the answer is not zero.
func (d *Domain) is(ctx context.Context, ask func(libvirt.Domain) (int32, error)) (bool, error) {
	answer, err := call(ctx, d.conn, func() (int32, error) { return ask(d.ref) })
	return answer != 0, err
}

// Persistent reports whether the domain has a definition.
func (d *Domain) Persistent(ctx context.Context) (bool, error) {
	return d.is(ctx, d.conn.rpc.DomainIsPersistent)
}

// HasManagedSave reports whether the next start would restore saved memory.
func (d *Domain) HasManagedSave(ctx context.Context) (bool, error) {
	return d.is(ctx, func(ref libvirt.Domain) (int32, error) { return d.conn.rpc.DomainHasManagedSaveImage(ref, 0) })
}

// Autostart reports whether the domain starts with its host.
func (d *Domain) Autostart(ctx context.Context) (bool, error) {
	return d.is(ctx, d.conn.rpc.DomainGetAutostart)
}

// SetAutostart sets whether the domain starts with its host.
func (d *Domain) SetAutostart(ctx context.Context, on bool) error {
	return d.conn.do(ctx, func() error { return d.conn.rpc.DomainSetAutostart(d.ref, flagOf(on)) })
}

// SetMetadata replaces the element of a namespace in <metadata>: in the definition, and in the running domain.
// libvirt adds the namespace and its prefix to the element. An empty element removes it.
func (d *Domain) SetMetadata(ctx context.Context, namespace, prefix, element string) error {
	active, err := d.is(ctx, d.conn.rpc.DomainIsActive)
	if err != nil {
		return err
	}
	persistent, err := d.Persistent(ctx)
	if err != nil {
		return err
	}
	var where libvirt.DomainModificationImpact
	if persistent {
		where |= libvirt.DomainAffectConfig
	}
	if active {
		where |= libvirt.DomainAffectLive
	}
	return d.conn.do(ctx, func() error {
		return d.conn.rpc.DomainSetMetadata(d.ref, int32(libvirt.DomainMetadataElement),
			optional(element), optional(prefix), optional(namespace), where)
	})
}

// agentSeconds limits the wait for a guest agent's answer.
const agentSeconds = 5

// PingAgent succeeds if the guest's agent answers.
func (d *Domain) PingAgent(ctx context.Context) error {
	return d.conn.do(ctx, func() error {
		_, err := d.conn.rpc.QEMUDomainAgentCommand(d.ref, `{"execute":"guest-ping"}`, agentSeconds, 0)
		return err
	})
}

// Addresses returns the guest's addresses, except loopback and link-local ones, from the first source that knows
// any: libvirt's DHCP leases, the host's ARP table, the guest's agent. The guest can choose what they say.
func (d *Domain) Addresses(ctx context.Context) ([]netip.Addr, error) {
	return call(ctx, d.conn, func() ([]netip.Addr, error) {
		sources := []libvirt.DomainInterfaceAddressesSource{
			libvirt.DomainInterfaceAddressesSrcLease, libvirt.DomainInterfaceAddressesSrcArp, libvirt.DomainInterfaceAddressesSrcAgent,
		}
		for _, source := range sources {
			interfaces, err := d.conn.rpc.DomainInterfaceAddresses(d.ref, uint32(source), 0)
			// Errors of the other sources are ignored, because those may be unavailable: for example, a guest may have no agent.
			if err != nil && source == libvirt.DomainInterfaceAddressesSrcLease {
				return nil, err
			}
			if found := routable(interfaces); len(found) > 0 {
				return found, nil
			}
		}
		return nil, nil
	})
}

func routable(interfaces []libvirt.DomainInterface) []netip.Addr {
	var found []netip.Addr
	for _, i := range interfaces {
		for _, a := range i.Addrs {
			if addr, err := netip.ParseAddr(a.Addr); err == nil && addr.IsGlobalUnicast() {
				found = append(found, addr)
			}
		}
	}
	return found
}

// Screenshot takes a picture of the first screen: a PNG, or a PPM before libvirt 9.0 and qemu 7.1. The domain needs a
// video device.
func (d *Domain) Screenshot(ctx context.Context) ([]byte, error) {
	return call(ctx, d.conn, func() ([]byte, error) {
		var data bytes.Buffer
		_, err := d.conn.rpc.DomainScreenshot(d.ref, &data, 0, 0)
		// After a whole picture, go-libvirt tries to decode the stream's empty last packet as the reply, and fails. That error
		// is harmless. It is recognised by its text, because its type is in an internal package.
		if err != nil && data.Len() > 0 && strings.HasPrefix(err.Error(), "xdr:") {
			err = nil
		}
		return data.Bytes(), err
	})
}
