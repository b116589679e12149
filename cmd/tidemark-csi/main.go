// Command tidemark-csi is the driver with which Kubernetes uses the volumes of a Tidemark site. It is a program of its
// own, so that tidemark contains no gRPC. docs/guides/kubernetes.md describes it, and deploy/kubernetes runs it.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/nats-io/nats.go"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark-csi/internal/driver"
	"tidemark/cmd/tidemark-csi/internal/kube"
	"tidemark/cmd/tidemark-csi/internal/setup"
	"tidemark/internal/base/fault"
	"tidemark/internal/device"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/detour"
	"tidemark/internal/stream/bus"
	"tidemark/internal/volume"
)

const usage = `Usage: tidemark-csi COMMAND [--help]

Commands:
  controller   Create, expand and delete volumes and snapshots
  node         Map and mount volumes for the pods of this node
  setup        Create the secrets and the pool of a new installation
  version      Print the version
`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx, os.Args[1:], os.Stdout, slog.New(slog.NewTextHandler(os.Stderr, nil)))
	stop()
	if err != nil && !errors.Is(err, pflag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "tidemark-csi:", err)
		os.Exit(fault.ExitCode(err))
	}
}

func run(ctx context.Context, args []string, out io.Writer, log *slog.Logger) error {
	if len(args) == 0 {
		return fault.New(fault.Usage, "name a command: `tidemark-csi --help` lists them")
	}
	c := command{flags: pflag.NewFlagSet("tidemark-csi "+args[0], pflag.ContinueOnError), args: args[1:], out: out, log: log}
	var err error
	switch args[0] {
	case "controller":
		err = c.controller(ctx)
	case "node":
		err = c.node(ctx)
	case "setup":
		err = c.setup(ctx)
	case "version", "--version":
		_, err = fmt.Fprintln(out, "tidemark-csi", version())
	case "help", "--help", "-h":
		_, err = fmt.Fprint(out, usage)
	default:
		err = fault.New(fault.Usage, "there is no command %q: `tidemark-csi --help` lists them", args[0])
	}
	return err
}

func version() string {
	if info, ok := debug.ReadBuildInfo(); ok && strings.HasPrefix(info.Main.Version, "v") {
		return info.Main.Version
	}
	return "devel"
}

// command is one run of the program.
type command struct {
	flags *pflag.FlagSet
	args  []string
	out   io.Writer
	log   *slog.Logger

	// parse sets these.
	url        string
	kubernetes *kube.Client
}

// parse adds the flags that all commands have, parses the arguments, and creates the Kubernetes client. Every flag
// except --creds and --nats-ca must have a value. No address has a default.
func (c *command) parse() (err error) {
	f := c.flags
	f.StringVar(&c.url, "nats-url", "", "the site's NATS `URL`, or those of its nodes with commas")
	api := f.String("kubernetes", "", "`URL` of the Kubernetes API, like https://kubernetes.default.svc")
	account := f.String("service-account", kube.AccountDefault, "`folder` with the token and the authority for that API")
	f.SetOutput(c.out)
	if err := f.Parse(c.args); err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	var missing []string
	f.VisitAll(func(one *pflag.Flag) {
		if one.Value.String() == "" && one.Name != "creds" && one.Name != "nats-ca" {
			missing = append(missing, "--"+one.Name)
		}
	})
	switch {
	case f.NArg() > 0:
		return fault.New(fault.Usage, "%q is not a flag", f.Arg(0))
	case len(missing) > 0:
		return fault.New(fault.Usage, "give %s", strings.Join(missing, ", "))
	}
	c.kubernetes, err = kube.New(*api, *account)
	return err
}

func (c *command) setup(ctx context.Context) error {
	data := c.flags.String("data", "", "the data `folder` of one of the site's nodes")
	pool := c.flags.String("pool", "", "the pool to create")
	if err := c.parse(); err != nil {
		return err
	}
	return setup.Run(ctx, setup.Config{Kubernetes: c.kubernetes, URL: c.url, Data: *data, Pool: *pool, Log: c.log})
}

func (c *command) controller(ctx context.Context) error {
	pool := c.flags.String("pool", "", "the pool for a storage class that names none")
	return c.serve(ctx, func(site *volume.Site, fence driver.Fence) driver.Service {
		return &driver.Controller{Site: site, Pool: *pool, Fence: fence, Log: c.log}
	})
}

func (c *command) node(ctx context.Context) error {
	name := c.flags.String("node", "", "`name` of this node in Kubernetes")
	devices := c.flags.String("devices", "", "`socket` of this node's 'tidemark map serve'")
	return c.serve(ctx, func(site *volume.Site, fence driver.Fence) driver.Service {
		host := volume.Host{Site: site, Devices: device.Remote{Socket: *devices}, Log: c.log}
		node := &driver.Node{Name: *name, Host: host, Fence: fence}
		go node.WatchDevices(ctx)
		return node
	})
}

// serve parses the flags, and runs the CSI service that service builds, on a unix socket, until ctx ends. It does not
// wait for the connection to the site, because a Kubernetes node must be able to release its volumes while the site is
// down.
func (c *command) serve(ctx context.Context, service func(*volume.Site, driver.Fence) driver.Service) error {
	socket := c.flags.String("socket", "", "`path` of the unix socket at which to serve")
	creds := c.flags.String("creds", "", "`file` with a key in the role driver")
	ca := c.flags.String("nats-ca", "", "PEM `file` with the site's authority (default: site-ca.pem beside --creds, or the system's)")
	prefix := c.flags.String("gateway-prefix", "", "`text` that, followed by a node's name, is the --name of that node's gateway")
	if err := c.parse(); err != nil {
		return err
	}

	site, err := bus.Connect(bus.Config{
		Name: c.flags.Name(), URL: c.url, Creds: *creds, CA: *ca, Pin: new(bus.Pin), Log: c.log,
		// A node of the site that is starting refuses invited keys for a moment.
		Options: []nats.Option{nats.RetryOnFailedConnect(true), nats.IgnoreAuthErrorAbort(), detour.Allow(api.ProbeQuorum)},
	})
	if err != nil {
		return err
	}
	defer site.Close()

	l, err := listen(ctx, *socket)
	if err != nil {
		return err
	}
	if _, err := fmt.Fprintf(c.out, "ready socket=%s\n", *socket); err != nil {
		return errors.Join(err, l.Close())
	}
	fence := driver.Fence{Nodes: c.kubernetes, Prefix: *prefix, Log: c.log}
	return driver.Serve(ctx, l, service(volume.NewSite(site.Conn()), fence), version(), c.log)
}

// listen listens on a unix socket at path. It replaces a socket file that a killed driver has left, but fails if
// another process still listens there.
func listen(ctx context.Context, path string) (net.Listener, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err == nil {
		return nil, errors.Join(fault.New(fault.Busy, "another process listens on %s", path), conn.Close())
	}
	info, statErr := os.Lstat(path)
	isSocket := statErr == nil && info.Mode()&fs.ModeSocket != 0
	if isSocket && errors.Is(err, syscall.ECONNREFUSED) {
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	return new(net.ListenConfig).Listen(ctx, "unix", path)
}
