package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/daemon/insite"
	"tidemark/internal/daemon/program"
	"tidemark/internal/daemon/telemetry"
	"tidemark/internal/gateway"
	"tidemark/internal/guest"
)

// checkSiteSocket fails if the path of the gateway's data folder is too long for [insite.Socket], the unix socket in
// that folder. flag is the flag that the error names.
func checkSiteSocket(flag, data string) error {
	if socket := insite.Socket(data); len(socket) > UnixPathMax {
		return fault.New(fault.Usage, "--%s: the path of the socket %s has more than %d bytes: choose a shorter folder", flag, socket, UnixPathMax)
	}
	return nil
}

// settingsForSite returns the gateway's flags in the form in which they are sent to the site's process, which runs the
// gateway with --in-site. That process has other environment variables and contexts, so the result gives each site's
// URL, key and authority explicitly.
func (cfg *Gateway) settingsForSite(flags *pflag.FlagSet) insite.Settings {
	all := insite.Settings{}
	flags.VisitAll(func(f *pflag.Flag) {
		if list, ok := f.Value.(pflag.SliceValue); ok {
			all[f.Name] = list.GetSlice()
		} else if f.Changed {
			all[f.Name] = []string{f.Value.String()}
		}
	})
	var urls, creds, cas []string
	for _, s := range cfg.client.Sites {
		urls = append(urls, s.URL)
		creds = append(creds, s.Creds)
		cas = append(cas, s.CA)
	}
	all["context"] = nil
	all["nats-url"] = urls
	all["creds"] = creds
	all["nats-ca"] = cas
	return all
}

// gatewayOf returns the validated configuration of a gateway from the flags that the gateway's own process has sent. It
// is the inverse of [Gateway.settingsForSite].
func gatewayOf(settings insite.Settings) (_ *Gateway, err error) {
	cfg := &Gateway{}
	flags := pflag.NewFlagSet("gateway", pflag.ContinueOnError)
	cfg.Register(flags)
	flags.VisitAll(func(f *pflag.Flag) {
		for _, value := range settings[f.Name] {
			err = cmp.Or(err, flags.Set(f.Name, value))
		}
	})
	return cfg, cmp.Or(err, cfg.Validate(flags))
}

// offerToSite runs a gateway with --in-site until ctx ends. It opens the NBD sockets, and offers them with the
// gateway's settings to the site's process, which then serves them. Whenever the gateway cannot or must not run there,
// serve is called to run it in this process. stay.Ready gets the first ready line.
func (cfg *Gateway) offerToSite(
	ctx context.Context, timeouts program.Timeouts, log *slog.Logger, stay insite.Stay, serve func(context.Context, insite.Stay) error,
) (err error) {
	var first sync.Once
	g := &insite.Gateway{
		Settings: cfg.settings, Log: log, LogFile: os.Stderr, Serve: serve,
		StartDelay: insite.StartDelay, ReturnDelay: insite.ReturnDelay,
		SilenceTimeout: insite.SilenceTimeout, StopTimeout: timeouts.ServiceStop,
		Status: func(where string) { _, _ = daemon.SdNotify(false, "STATUS="+where) }, // the log has it too
		Ready: func(line string) (err error) {
			first.Do(func() { err = stay.Ready(line) })
			return err
		},
	}

	if err := os.MkdirAll(cfg.data, 0o700); err != nil {
		return fmt.Errorf("prepare the data folder: %w", err)
	}
	listeners, err := cfg.listen(ctx)
	if err != nil {
		return err
	}
	for _, l := range listeners {
		defer l.Close()
		socket, err := fileOf(l)
		if err != nil {
			return err
		}
		defer socket.Close()
		g.Sockets = append(g.Sockets, socket)
	}

	paths := lists.Map(listeners, func(l net.Listener) string { return l.Addr().String() })
	// In the site's process, the gateway would restart with the site. It stays in its own process if a running guest
	// would get I/O errors from such a restart.
	if names := guest.GuestsNeedingSeparation(paths); len(names) > 0 {
		g.StayApart = gateway.NeededBy(names[0])
	}
	if g.Offer, err = listen(ctx, UnixPrefix+insite.Socket(cfg.data)); err != nil {
		return err
	}
	return g.Run(ctx)
}

// explainBusy names the site's process as a possible holder of the gateway's folder or sockets.
func explainBusy(err error) error {
	if fault.CodeOf(err) != fault.Busy {
		return err
	}
	return fmt.Errorf("%w (a site's process that hangs also holds its gateway's folder and sockets: in that case kill it, and keep the folder)", err)
}

func fileOf(l net.Listener) (*os.File, error) {
	socket, ok := l.(interface{ File() (*os.File, error) })
	if !ok {
		return nil, fmt.Errorf("the listener at %s cannot be passed to a site", l.Addr())
	}
	return socket.File()
}

// hostGateway runs the gateway of --host-gateway in this process whenever the gateway's own process offers it, until ctx
// ends.
func (p *process) hostGateway(ctx context.Context) error {
	return insite.Site{
		Socket: insite.Socket(p.cfg.hostGateway), Log: p.log.With("part", "gateway"),
		Settled: sync.OnceFunc(func() { close(p.gatewaySettled) }),
		Serve: func(ctx context.Context, settings insite.Settings, log io.Writer, stay insite.Stay) error {
			cfg, err := gatewayOf(settings)
			if err != nil {
				return err
			}
			cfg.client.InSite = true
			logger := telemetry.NewLogger(log, telemetry.LogJSON, cfg.logLevel)
			return cfg.serve(ctx, p.cfg.Timeouts.Timeouts, logger, p.cfg.memory, stay)
		},
	}.Run(ctx)
}
