package diskfile

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"

	"tidemark/cmd/tidemark/internal/fileio"
	"tidemark/internal/base/fault"
	"tidemark/internal/nbd"
)

// Conversion reads the disk in a source that is not raw, with qemu-img.
type Conversion struct {
	source  *Source
	format  Format
	program string
	size    uint64
}

// ConversionConfig describes a conversion.
type ConversionConfig struct {
	Format Format
	// AllowOtherFiles lets qemu-img open the files that the source names.
	AllowOtherFiles bool
	// Image is the name under which the disk is to be imported, for advice.
	Image string
	// Stored is told how much of a pipe is in a temporary file. qemu-img reads its input in any order.
	Stored func(uint64)
}

// NewConversion checks a source, and finds the size of its disk.
func NewConversion(ctx context.Context, s *Source, cfg ConversionConfig) (*Conversion, error) {
	if err := s.checkUnpacked(cfg.Image, "--format", string(cfg.Format)); err != nil {
		return nil, err
	}
	if s.file != nil || cfg.Format != VPC { // otherwise it may have only a footer, which is not read yet
		if err := s.checkHeader(cfg); err != nil {
			return nil, err
		}
	}
	program, err := exec.LookPath("qemu-img")
	if err != nil {
		return nil, fault.New(fault.Usage, "--format %s needs the program qemu-img, which is not installed or not in PATH: its package is qemu-utils or qemu-img", cfg.Format)
	}
	if s.file == nil {
		if err := s.store(ctx, cfg.Stored); err != nil {
			return nil, fmt.Errorf("store %s in %s (TMPDIR names another folder): %w", s, os.TempDir(), fileio.WithoutPath(err))
		}
		if err := s.checkHeader(cfg); err != nil {
			return nil, err
		}
	}
	c := &Conversion{source: s, format: cfg.Format, program: program}
	if err := c.readSize(ctx); err != nil {
		return nil, err
	}
	return c, c.checkWhole(ctx)
}

func (s *Source) checkHeader(cfg ConversionConfig) error {
	if shown := s.shownFormat(); shown != cfg.Format {
		return fault.New(fault.Usage, "%s is not a %s file; it looks like --format %s", s, cfg.Format, shown)
	}
	if why := s.head.unreadable(cfg.Format); why != "" {
		return fault.New(fault.Usage, "%s %s", s, why)
	}
	if other := s.head.otherFile(cfg.Format); other != "" && !cfg.AllowOtherFiles {
		return fault.New(fault.Usage, "%s names %s, and so could copy any file of this host into the image: if you trust it, add --allow-other-files", s, other)
	}
	return nil
}

// command returns a command of qemu-img for the source. rest follows the source's name.
//
// qemu-img gets the open file, because its name may lead to one with another header by now. It gets the name only to
// find the other files that the user has allowed.
func (c *Conversion) command(ctx context.Context, words string, rest ...string) *exec.Cmd {
	path := stdinPath
	if c.source.head.otherFile(c.format) != "" {
		path = c.source.path
	}
	args := append(strings.Fields(words), "-f", string(c.format), path)
	cmd := exec.CommandContext(ctx, c.program, append(args, rest...)...)
	cmd.Stdin = c.source.file
	return cmd
}

// explain turns the failure of a command's Output into an error with qemu-img's last message.
func (c *Conversion) explain(ctx context.Context, code fault.Code, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && len(exit.Stderr) > 0 {
		text := bytes.TrimSpace(exit.Stderr)
		err = fmt.Errorf("%.500q", text[max(0, bytes.LastIndex(text, []byte("qemu-img: "))):]) // it may quote the file's content
	}
	return fault.New(code, "qemu-img cannot read %s as %s: %w", c.source, c.format, err)
}

func (c *Conversion) readSize(ctx context.Context) error {
	out, err := c.command(ctx, "info --output=json").Output()
	var info struct {
		Size uint64 `json:"virtual-size"`
	}
	if err == nil {
		err = json.Unmarshal(out, &info)
	}
	if err == nil && info.Size == 0 {
		err = errors.New("its disk is empty")
	}
	if err != nil {
		return c.explain(ctx, fault.Usage, err)
	}
	c.size = info.Size
	return nil
}

// checkWhole refuses a damaged file. A conversion would take the missing end of a download for zeroes.
func (c *Conversion) checkWhole(ctx context.Context) error {
	const leaks, notSupported = 3, 63 // exit codes
	if need := c.source.head.lengthMin(c.format); c.source.size < need {
		return fault.New(fault.Corrupt, "%s is damaged or incomplete: it has %d bytes, and its header describes %d", c.source, c.source.size, need)
	}
	_, err := c.command(ctx, "check -q").Output()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil, exited && (exit.ExitCode() == leaks || exit.ExitCode() == notSupported):
		return nil
	case exited && ctx.Err() == nil && !bytes.Contains(exit.Stderr, []byte("Could not open")):
		return fault.New(fault.Corrupt, "%s is damaged or incomplete: `qemu-img check -f %s` shows how, and may repair it with -r all", c.source, c.format)
	}
	return c.explain(ctx, fault.Usage, err)
}

// Size returns the size of the disk in bytes.
func (c *Conversion) Size() uint64 { return c.size }

// Copy writes the disk to a device of its size that reads as zeroes. It neither flushes nor closes the device.
//
// qemu-img gets one end of a socket pair, at whose other end an NBD server offers the device. So no other process can
// connect, and qemu-img ends if this process dies.
func (c *Conversion) Copy(ctx context.Context, to nbd.Device) error {
	ours, theirs, err := socketPair()
	if err != nil {
		return fmt.Errorf("connect qemu-img: %w", err)
	}
	serveCtx, stop := context.WithCancel(ctx)
	var serving sync.WaitGroup
	serving.Go(func() {
		server := nbd.New(nbd.Config{Exports: soleExport{borrowed{to}}, Log: slog.New(slog.DiscardHandler)})
		_ = server.Serve(serveCtx, newSoleListener(ours)) // qemu-img reports a session that fails
		_ = ours.Close()                                  // in case it was never accepted
	})
	cmd := c.command(ctx, "convert -n -W --target-is-zero --target-image-opts", "driver=nbd,server.type=fd,server.str=3,export=disk")
	cmd.ExtraFiles = []*os.File{theirs}
	_, err = cmd.Output()
	_ = theirs.Close()
	stop()
	serving.Wait()
	if err != nil {
		return c.explain(ctx, fault.Internal, err)
	}
	return c.source.checkUnchanged()
}

func socketPair() (ours net.Conn, theirs *os.File, err error) {
	syscall.ForkLock.RLock() // no other child may inherit an end
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fds[0])
		syscall.CloseOnExec(fds[1])
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return nil, nil, err
	}
	file, theirs := os.NewFile(uintptr(fds[0]), "nbd"), os.NewFile(uintptr(fds[1]), "nbd")
	defer func() { _ = file.Close() }() // the connection has its own descriptor
	if ours, err = net.FileConn(file); err != nil {
		return nil, nil, errors.Join(err, theirs.Close())
	}
	return ours, theirs, nil
}

// borrowed is a device that outlasts its NBD session.
type borrowed struct{ nbd.Device }

// Close implements [nbd.Device].
func (borrowed) Close(context.Context) error { return nil }

// soleExport offers one device under any name.
type soleExport struct{ device nbd.Device }

// List implements [nbd.Exports].
func (soleExport) List(context.Context) ([]string, error) { return nil, nil }

// Open implements [nbd.Exports].
func (e soleExport) Open(context.Context, string) (nbd.Device, error) { return e.device, nil }

// soleListener accepts one connection that exists already.
type soleListener struct {
	addr  net.Addr
	conns chan net.Conn
	close func()
}

func newSoleListener(conn net.Conn) soleListener {
	conns := make(chan net.Conn, 1)
	conns <- conn
	return soleListener{conn.LocalAddr(), conns, sync.OnceFunc(func() { close(conns) })}
}

// Accept implements [net.Listener].
func (l soleListener) Accept() (net.Conn, error) {
	if conn, ok := <-l.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

// Close implements [net.Listener].
func (l soleListener) Close() error {
	l.close()
	return nil
}

// Addr implements [net.Listener].
func (l soleListener) Addr() net.Addr { return l.addr }
