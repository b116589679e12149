package plan

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/prose"
	"tidemark/internal/device"
	"tidemark/internal/guest"
	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
)

// LeftOut begins a list of [guest.Started.Omitted].
const LeftOut = "left out of its definition: "

// inspector examines one hypervisor, and changes nothing.
type inspector interface {
	look(ctx context.Context) (inventory, error)
	// hostname may wait for a name server, so look does without it. It is empty if it is not known.
	hostname(ctx context.Context) string
	// try finds what would keep a guest from starting.
	try(ctx context.Context, g *member) (guest.Started, error)
	// tryDrill does the same for the networks of a drill. It gets the real ones that the drill uses.
	tryDrill(ctx context.Context, networks []string) error
}

// driver is what a plan does at one hypervisor.
type driver interface {
	inspector
	sync(ctx context.Context, at location, domain string) error
	stop(ctx context.Context, at location, o guest.StopOptions) error
	// start uses only StayOff and KeepAutostart of o.
	start(ctx context.Context, at location, o guest.StartOptions) (Machine, guest.Started, error)
	// receive migrates a guest here. It uses only DryRun of o's StartOptions.
	receive(ctx context.Context, from driver, at location, o guest.LiveOptions) (guest.Started, error)
	close()
}

// inventory is what a hypervisor has.
type inventory struct {
	uuid   string
	free   uint64 // memory
	guests []guest.Presence
}

// libvirtDriver connects at each look, because a resync can outlast a connection.
type libvirtDriver struct {
	uri      string
	settings Site
	host     guest.Host
}

func newLibvirtDriver(uri string, settings Site) driver {
	return &libvirtDriver{uri: uri, settings: settings, host: guest.Host{Gateway: settings.Gateway}}
}

// look connects to the hypervisor again, and returns its UUID, its free memory and its guests.
func (d *libvirtDriver) look(ctx context.Context) (has inventory, err error) {
	d.close()
	if d.host.Conn, err = hypervisor.Connect(ctx, d.uri); err != nil {
		return has, err
	}
	if has.free, err = d.host.Conn.FreeMemory(ctx); err != nil {
		return has, err
	}
	caps, err := d.host.Conn.Capabilities(ctx)
	if err != nil {
		return has, err
	}
	has.uuid = caps.Host.UUID
	has.guests, err = d.host.Guests(ctx)
	return has, err
}

func (d *libvirtDriver) hostname(ctx context.Context) string {
	name, _ := d.host.Conn.Hostname(ctx) // the next call reports a lost host
	return name
}

func (d *libvirtDriver) close() {
	if d.host.Conn != nil {
		d.host.Conn.Close()
	}
}

// options returns the options with which this hypervisor starts the plan's guests. A guest keeps its identity even if
// its pool has another name at this site. That would be wrong for a clone that still has its source's guest record, but
// a plan does not start such a clone; see [survey.read].
func (d *libvirtDriver) options(dryRun bool) guest.StartOptions {
	o := guest.StartOptions{KeepIdentity: true, DryRun: dryRun, Replace: d.settings.Replace, Networks: map[string]definition.Network{}}
	for from, to := range d.settings.Networks {
		o.Networks[from] = definition.Network{Name: to}
	}
	return o
}

// try makes a dry run of a guest's start at this hypervisor, and also checks that the hypervisor has the socket of a
// gateway. It changes nothing.
func (d *libvirtDriver) try(ctx context.Context, g *member) (guest.Started, error) {
	// The source is the directory at its primary, if the move reaches that site.
	at := g.source
	if at.name != g.name { // the pool has another name there, and domains here are labelled with this site's pool
		at = g.here
	}
	started, err := guest.Start(ctx, at.site, d.host, at.name, d.options(true))
	if err != nil {
		return started, err
	}

	socket := device.GatewayDefault
	for _, i := range g.instances {
		if i.host.driver == d {
			socket = i.Gateway
		}
	}
	socket = cmp.Or(d.host.Gateway, socket)
	if d.host.Conn.LacksSocket(ctx, socket) {
		return started, fmt.Errorf("the host %s has no gateway at %s: start one, or name its socket in the plan", started.Host, socket)
	}
	return started, nil
}

// tryDrill returns an error if the hypervisor lacks libvirt's network filters, which a drill needs to isolate its
// guests, or lacks one of the real networks that the drill uses.
func (d *libvirtDriver) tryDrill(ctx context.Context, networks []string) error {
	conn := d.host.Conn
	if _, err := conn.Filters(ctx); err != nil {
		return fmt.Errorf("%s lacks libvirt's network filters: %w", conn.URI(), err)
	}
	virtual, err := conn.Networks(ctx)
	if err != nil {
		return err
	}
	bridges, bridgesErr := conn.Interfaces(ctx) // not every libvirt can list them
	for _, name := range networks {
		i := slices.IndexFunc(virtual, func(n hypervisor.Network) bool { return n.Name == name })
		stopped := i >= 0 && !virtual[i].Active
		missing := i < 0 && bridgesErr == nil && !slices.Contains(bridges, name)
		if stopped || missing {
			return fmt.Errorf("%s has no started network %q, which drill.networks names", conn.URI(), name)
		}
	}
	return nil
}

func warningsOf(s guest.Started) []prose.Text {
	if len(s.Omitted) == 0 {
		return s.Warnings
	}
	return append(s.Warnings, OmissionWarning(lists.Map(s.Omitted, prose.Plain)))
}

// OmissionWarning returns the warning for what a start leaves out of a definition.
func OmissionWarning(omitted []prose.Text) prose.Text { return LeftOut + prose.Join(omitted, ", ") }

func (d *libvirtDriver) sync(ctx context.Context, at location, domain string) error {
	_, err := guest.SyncDomain(ctx, at.site, d.host, domain)
	return err
}

func (d *libvirtDriver) stop(ctx context.Context, at location, o guest.StopOptions) error {
	return guest.Stop(ctx, at.site, d.host, at.name, o)
}

func (d *libvirtDriver) receive(ctx context.Context, from driver, at location, o guest.LiveOptions) (guest.Started, error) {
	source, _ := from.(*libvirtDriver) // all drivers of a plan are of one kind
	o.StartOptions = d.options(o.DryRun)
	return guest.MoveLive(ctx, at.site, source.host, d.host, at.name, o)
}

func (d *libvirtDriver) start(ctx context.Context, at location, how guest.StartOptions) (Machine, guest.Started, error) {
	o := d.options(false)
	o.StayOff, o.KeepAutostart = how.StayOff, how.KeepAutostart
	var started guest.Started
	err := guest.WhileBusy(ctx, func() (err error) {
		started, err = guest.Start(ctx, at.site, d.host, at.name, o)
		return err
	})
	return Machine{Domain: started.Name, Hypervisor: d.host.Conn.URI(), Probe: ProbeOf(started.Domain), Off: o.StayOff}, started, err
}
