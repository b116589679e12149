package dockerplugin

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/wait"
	"tidemark/internal/device"
	"tidemark/internal/volume"
)

const (
	// holdTimeout is how long a Get waits for the site. Docker does not repeat a request that has taken so long.
	holdTimeout  = 30 * time.Second
	holdInterval = 250 * time.Millisecond
)

// Config describes a plugin.
type Config struct {
	Pool   string // of its volumes
	Folder string // in which it mounts them; an absolute path
	// Connect returns the site. It is called for each request that needs one, so the plugin can start before its site.
	Connect func() (*volume.Site, error)
	Devices device.Mapper
	Log     *slog.Logger
}

// Plugin is a volume plugin for one pool.
type Plugin struct {
	cfg Config

	mu    sync.Mutex
	users map[volume.ID]*users // of the volumes that have any, or that a request is for
}

// New returns a plugin, or an error if the pool cannot have volumes.
func New(cfg Config) (*Plugin, error) {
	_, err := volume.NewID(cfg.Pool, "", "any")
	return &Plugin{cfg: cfg, users: map[volume.ID]*users{}}, err
}

func (p *Plugin) idOf(name string) (volume.ID, error) { return volume.NewID(p.cfg.Pool, "", name) }

// locate returns the site and the id of a volume.
func (p *Plugin) locate(name string) (*volume.Site, volume.ID, error) {
	id, err := p.idOf(name)
	if err != nil {
		return nil, "", err
	}
	site, err := p.cfg.Connect()
	return site, id, err
}

func (p *Plugin) create(ctx context.Context, r request) (reply, error) {
	o, err := p.parseOptions(r.Opts)
	if err != nil {
		return reply{}, err
	}
	site, err := p.cfg.Connect()
	if err != nil {
		return reply{}, err
	}
	_, err = site.Create(ctx, r.Name, o)
	return reply{}, err
}

// parseOptions parses the options of a new volume, whose source may be given as NAME or NAME@SNAPSHOT.
func (p *Plugin) parseOptions(given map[string]string) (volume.Options, error) {
	o, err := volume.ParseOptions(given)
	switch {
	case err != nil:
		return o, err
	case o.Pool != "" && o.Pool != p.cfg.Pool:
		return o, fault.New(fault.Usage, "option pool: this plugin serves only the pool %s", p.cfg.Pool)
	case o.Group != "" || o.Shared:
		return o, fault.New(fault.Usage, "the options group and shared are not for Docker's volumes")
	}
	if err := checkMountable(o); err != nil {
		return o, err
	}
	if o.Size != 0 {
		o.Size = max(o.Size, volume.SizeMin(volume.Ext4))
	}
	o.Pool = p.cfg.Pool
	if o.From == "" || strings.Contains(o.From, "/") {
		return o, nil
	}

	// The source is a bare name, which becomes an id in the plugin's pool.
	name, snapshot, hasSnapshot := strings.Cut(o.From, "@")
	id, err := p.idOf(name)
	o.From = string(id)
	if hasSnapshot && err == nil {
		o.From += "@" + snapshot
		err = events.CheckName(snapshot)
	}
	if err != nil {
		return o, fault.New(fault.Usage, "option from: %w", err)
	}
	return o, nil
}

func (p *Plugin) remove(ctx context.Context, r request) (reply, error) {
	site, id, err := p.locate(r.Name)
	if err != nil {
		return reply{}, err
	}
	// Docker also refuses to remove a volume that a container refers to. But it overlooks a container if the Get request for
	// the volume failed when the daemon started.
	if container := containerWith(engineFolder(r.conn), r.Name); container != "" {
		return reply{}, fault.New(fault.Busy, "volume %s is in use by the container %.12s", id, container)
	}
	return reply{}, p.withUsers(ctx, id, func(u *users) error {
		clear(u.counts) // Docker removes no volume that one of its containers refers to
		if err := p.releaseIfUnused(ctx, id, u, bindMounts); err != nil {
			return err
		}
		return site.Delete(ctx, id)
	})
}

// lookUp describes a volume, for Docker's Get request. Docker takes any error in the reply to mean that the volume does
// not exist. So every error other than a proven not_found is wrapped in [errUnanswered], which makes the plugin close
// the connection instead of replying.
func (p *Plugin) lookUp(ctx context.Context, id volume.ID) (v volume.Volume, _ error) {
	site, err := p.cfg.Connect()
	if err != nil {
		return v, fmt.Errorf("%w: %w", errUnanswered, err)
	}
	v, err = site.GetOrProveMissing(ctx, id)
	if err != nil && fault.CodeOf(err) != fault.NotFound {
		return v, fmt.Errorf("%w: %w", errUnanswered, err)
	}
	return v, err
}

// isOutage reports whether an error may end without an operator.
func isOutage(err error) bool {
	return slices.Contains([]fault.Code{fault.Timeout, fault.NotReady, fault.NoQuorum, fault.Fenced}, fault.CodeOf(err))
}

// get answers Docker's Get request with the description of a volume. While the site is unavailable, it keeps trying for
// up to [holdTimeout], or until the channel stopping shows that the plugin is shutting down.
func (p *Plugin) get(ctx context.Context, r request, stopping <-chan struct{}) (reply, error) {
	id, err := p.idOf(r.Name)
	if err != nil {
		return reply{}, err // no volume can have that name
	}
	deadline := time.Now().Add(holdTimeout)
	v, err := p.lookUp(ctx, id)
	for isOutage(err) && time.Now().Before(deadline) {
		if wait.Fired(stopping) || !wait.Sleep(ctx, holdInterval) {
			break
		}
		v, err = p.lookUp(ctx, id)
	}
	if err != nil {
		return reply{}, err
	}

	d := description{
		Name: r.Name, Mountpoint: p.mountpoint(id), CreatedAt: v.Created,
		Status: map[string]any{"image": id, "size": v.Size},
	}
	if v.From != "" {
		d.Status["from"] = v.From
	}
	return reply{Volume: &d}, nil
}

func (p *Plugin) list(ctx context.Context, _ request) (reply, error) {
	site, err := p.cfg.Connect()
	if err != nil {
		return reply{}, err
	}
	all, err := site.List(ctx, p.cfg.Pool)
	var out reply
	for _, v := range all {
		if id, _ := p.idOf(v.Name); id == v.ID { // a group's volume has another id, and is left out
			out.Volumes = append(out.Volumes, description{Name: v.Name, Mountpoint: p.mountpoint(id), CreatedAt: v.Created})
		}
	}
	if err != nil && len(out.Volumes) == 0 {
		return reply{}, fmt.Errorf("list the volumes: %w", err)
	}
	if err != nil { // with an error in the reply, Docker would drop the whole list
		p.cfg.Log.Warn("some volumes are not listed", "error", err)
	}
	return out, nil
}

func (p *Plugin) path(_ context.Context, r request) (reply, error) {
	id, err := p.idOf(r.Name)
	if err != nil {
		return reply{}, err
	}
	return reply{Mountpoint: p.mountpoint(id)}, nil
}
