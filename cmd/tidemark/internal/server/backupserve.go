package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/sync/semaphore"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/internal/auth/certificate"
	"tidemark/internal/base/diskspace"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/quantity"
	"tidemark/internal/base/vfs"
	"tidemark/internal/daemon/program"
	"tidemark/internal/feature/backup"
	"tidemark/internal/feature/backup/repo"
	backupserve "tidemark/internal/feature/backup/serve"
	"tidemark/internal/nbd"
)

const backupCacheDefault, backupCacheMin = 256 << 20, 4 << 20

// Backups is the process of `tidemark backup serve`, as its flags configure it.
type Backups struct {
	nbd           []string
	nbdTLS        tlsFlags
	admission     admissionFlags
	scratch, from string
	cache         flagvalue.Size
}

// Register defines the flags of backup serve.
func (cfg *Backups) Register(f *pflag.FlagSet) {
	cfg.cache = backupCacheDefault
	f.StringArrayVar(&cfg.nbd, "nbd", nil, "`address` for NBD clients: HOST:PORT or unix:PATH, may be repeated")
	f.StringVar(&cfg.scratch, "scratch", "", "`folder` that takes writes, and a copy of the backups in use; without it all is read-only")
	f.Var(&cfg.cache, "cache-size", "memory for the chunks that were read last")
	f.StringVar(&cfg.from, "from", "", "for @latest and @TIME, use only the backups that this `site` has made")
	cfg.nbdTLS.register(f, listenerNBD)
	cfg.admission.register(f)
}

func (cfg *Backups) check(file string) error {
	switch {
	case strings.Contains(file, "://"): // it may have a secret, so it is not quoted
		return fault.New(fault.Usage, "give the repository's file, not a URL: that goes into the file, as url")
	case len(cfg.nbd) == 0:
		return fault.New(fault.Usage, "say where to listen: --nbd unix:PATH, or --nbd 127.0.0.1:PORT")
	case cfg.cache < backupCacheMin:
		return fault.New(fault.Usage, "--cache-size must be at least %s", quantity.Size(backupCacheMin))
	}
	err := cmp.Or(cfg.nbdTLS.check(), cfg.admission.check())
	for _, address := range cfg.nbd {
		err = cmp.Or(err, checkNBD(address, cfg.admission.nbdRule(cfg.nbdTLS)))
	}
	return err
}

// Run serves the repository that a file describes, until ctx ends. It prints the ready line to out.
func (cfg *Backups) Run(ctx context.Context, file string, timeouts program.Timeouts, log *slog.Logger, out io.Writer) error {
	if err := cfg.check(file); err != nil {
		return err
	}
	reader := &repoReader{file: repoFile{path: file}, cacheBytes: uint64(cfg.cache), opening: semaphore.NewWeighted(1)}
	if _, err := reader.file.access(); err != nil {
		return err
	}
	if cfg.scratch != "" {
		// The folder is private, because it will hold decrypted copies of backups.
		if err := os.MkdirAll(cfg.scratch, 0o700); err != nil {
			return fault.New(fault.Usage, "--scratch: %w", err)
		}
	}
	exports, err := backupserve.Open(ctx, backupserve.Config{
		Connect:     reader.connect,
		ParseMoment: flagvalue.ParseBackupMoment,
		From:        strings.TrimSpace(cfg.from),
		CacheBytes:  uint64(cfg.cache),
		Log:         log,
		Scratch:     cfg.scratch,
		FS:          vfs.OS(),
		Free:        diskspace.Free,
	})
	if err != nil {
		return fmt.Errorf("serve %s: %w", file, err)
	}
	return errors.Join(cfg.serve(ctx, exports, timeouts, log, out), exports.Close())
}

// serve serves the exports over NBD at the addresses of --nbd, until ctx ends. It prints the ready line to out.
func (cfg *Backups) serve(ctx context.Context, exports nbd.Exports, timeouts program.Timeouts, log *slog.Logger, out io.Writer) error {
	tls, err := cfg.nbdTLS.open()
	if err != nil {
		return err
	}
	server := nbd.New(nbd.Config{
		Exports: exports, Log: log.With("part", "nbd"), TLS: tls.Config(), HangsUp: true,
		Admit: cfg.admission.nbdGuard(cfg.nbdTLS, log), Confine: cfg.admission.nbdScope(cfg.nbdTLS),
		Limits: nbd.Limits{DrainTimeout: timeouts.NBDDrain, HandshakeTimeout: timeouts.GatewayOpen},
		Spool:  nbd.Spool{Folder: cfg.scratch}, // without one, no export takes writes
	})

	var actors []actor
	var listeners []net.Listener
	defer func() {
		for _, l := range listeners {
			_ = l.Close() // the server has closed it, unless the start fails
		}
	}()
	for _, address := range cfg.nbd {
		l, err := listen(ctx, address)
		if err != nil {
			return err
		}
		listeners = append(listeners, l)
		serve := func(ctx context.Context) error { return server.Serve(ctx, l) }
		actors = append(actors, actor{name: "NBD on " + address, run: serve, stopTimeout: timeouts.NBDStop})
	}
	if tls != nil {
		watch := func(ctx context.Context) error {
			return certificate.Watch(ctx, log.With("part", "certificates"), []*certificate.Certificate{tls})
		}
		actors = append(actors, actor{name: "certificates", run: watch, stopTimeout: timeouts.OtherStop})
	}

	if _, err := fmt.Fprintln(out, "ready nbd="+addresses(listeners)); err != nil {
		return fmt.Errorf("print the ready line: %w", err)
	}
	notifyReady(log)
	return runActors(ctx, log, actors)
}

// repoReader opens a repository again whenever its file has changed, so that new keys reach a guest that waits for them.
type repoReader struct {
	file       repoFile
	cacheBytes uint64

	opening *semaphore.Weighted // of one; it guards the rest
	access  *backup.Access
	opened  *repo.Reader
}

// connect returns the open repository. It opens the repository at the first call, and again after its file has changed.
func (r *repoReader) connect(ctx context.Context) (backupserve.Repository, error) {
	if err := r.opening.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer r.opening.Release(1)
	access, err := r.file.access()
	unusableOrUnchanged := access == nil || access == r.access
	switch {
	case r.opened != nil && unusableOrUnchanged:
		// A guest may be running from this repository. It must not stop just because the file can no longer be read.
		return r.opened, nil
	case err != nil:
		return nil, err
	}
	opened, err := repo.OpenReader(ctx, access.Storage, access.Password)
	if fault.CodeOf(err) == fault.Denied && access.OldPassword != "" {
		opened, err = repo.OpenReader(ctx, access.Storage, access.OldPassword)
	}
	if err != nil {
		return nil, err
	}
	if least := 2 * opened.ChunkBytes(); r.cacheBytes < least {
		return nil, fault.New(fault.Usage, "--cache-size must be at least %s, which is two chunks of this repository", quantity.Size(least))
	}
	r.access = access
	r.opened = opened
	return opened, nil
}
