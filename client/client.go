// Package client lets a Go program use Tidemark's images without NBD, with the guarantees that a gateway gives its
// guests.
//
// A request waits while the owner of its directory restarts or is replaced, and is executed exactly once. The client
// retains each answered request in its data folder until it is safe. If the owner has lost it, after a power loss or a
// forced promotion, the client replays it, and the versions of objects and names decide whether it still applies. If it
// does not, the writes are saved in a conflict image, and the client is evicted: see [Evicted].
//
// A call whose context ends, or that exceeds [Config.Patience], may still have taken effect. It is not sent again.
//
// All methods may be called concurrently, and every Close may be repeated. Errors work with [errors.Is]: see [ErrBusy].
// [Image.ReaderAt] and [Image.WriterAt] connect an image to package io.
//
// # Using the package
//
// The module's path is tidemark, which `go get` cannot fetch. Point your module at a checkout instead:
//
//	go mod edit -require tidemark@v0.0.0 -replace tidemark=../tidemark
//	go mod tidy
//
// That adds these lines to go.mod, and the program can import "tidemark/client":
//
//	require tidemark v0.0.0
//	replace tidemark => ../tidemark
//
// For a site that asks for keys, name the file of `tidemark access invite gateway --out FILE` in [Site.Creds].
package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"tidemark/events"
	"tidemark/internal/auth/invite"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/textfile"
	"tidemark/internal/base/wait"
	"tidemark/internal/gateway"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/clientproto"
)

// Site is the address of a site, with the credentials for it.
type Site struct {
	URL string // of its NATS server; separate the servers of a cluster with commas
	// Creds is a file with a user's seed, a .creds file, or a file with the token of `tidemark access invite gateway`;
	// empty: none. A token also has the site's addresses and authority, which URL and CA replace if they are set.
	Creds string
	CA    string // PEM file with the trusted certificate authorities; empty: the system's
}

// resolve converts a site's settings for package gateway. Creds may name a file with an invitation token. The token
// then supplies the key. It also supplies the site's addresses unless URL is set, and its certificate authority unless
// CA is set.
func (s Site) resolve() (gateway.Site, error) {
	text, err := textfile.File(s.Creds, invite.TextBytesMax)
	if err != nil || !invite.Is(text) { // gateway.Open reports a file that it cannot read
		return gateway.Site{URL: s.URL, Creds: s.Creds, CA: s.CA}, nil //nolint:nilerr // see above
	}
	token, err := invite.Parse(text)
	if err != nil {
		return gateway.Site{}, err
	}
	site := gateway.Site{URL: cmp.Or(s.URL, token.URL()), CA: s.CA}
	if s.CA == "" && token.Authority != "" {
		site.Trust = &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: tls.VersionTLS12}
		site.Trust.RootCAs.AppendCertsFromPEM([]byte(token.Authority)) // Parse has checked it
	}
	site.Key, err = token.Key()
	return site, err
}

// Config configures a client. Data and one site are required.
type Config struct {
	// Data is the folder with the client's identity and its front logs. One client uses it at a time.
	Data string
	// Sites are searched in order for the primary of a directory.
	Sites []Site
	// Name is what `tidemark client list` shows. Default: the host name and the folder.
	Name string
	// Patience is the request timeout: how long a request waits for an owner. Default: 5 minutes.
	Patience time.Duration
	// Writeback answers writes from the front log while the client is an image's only writer.
	Writeback bool
	// Log receives messages about pauses and refused requests. Default: nothing is logged.
	Log *slog.Logger
}

// Client is a writer with an identity that survives restarts.
type Client struct {
	client  *gateway.Client
	closing *closing
}

// closing makes a Close repeatable.
type closing struct {
	begun atomic.Bool
	done  chan struct{}
}

func newClosing() *closing { return &closing{done: make(chan struct{})} }

// run calls end the first time that it is called, and returns end's result. A later call waits until that first call
// has finished and returns nil, or returns the error of its own ctx if that ends first.
func (c *closing) run(ctx context.Context, end func(context.Context) error) error {
	if !c.begun.Swap(true) {
		defer close(c.done)
		return public(end(ctx))
	}
	// If the first call has finished and ctx has ended too, the result is nil.
	if !wait.Receive(ctx, c.done) && !wait.Fired(c.done) {
		return ctx.Err()
	}
	return nil
}

// Open starts a client. It at once begins to deliver the requests that an earlier client left in the folder. No site
// has to be reachable.
func Open(cfg Config) (*Client, error) {
	config := gateway.Config{Data: cfg.Data, Name: cfg.Name, Timeout: cfg.Patience, Writeback: cfg.Writeback, Log: cfg.Log}
	for i, s := range cfg.Sites {
		site, err := s.resolve()
		if err != nil {
			return nil, refuse(fault.Usage, "site %d: %w", i+1, err)
		}
		config.Sites = append(config.Sites, site)
	}
	c, err := gateway.Open(config)
	if err != nil {
		return nil, public(err)
	}
	return &Client{client: c, closing: newClosing()}, nil
}

// ID returns the identifier under which directories record the client.
func (c *Client) ID() string { return c.client.ID().String() }

// Directory returns a handle for a directory, such as vms/prod/db. If the directory does not exist, the first request
// fails.
func (c *Client) Directory(ctx context.Context, name string) (*Directory, error) {
	parsed, err := events.ParseDirectory(name)
	if err != nil {
		return nil, refuse(fault.Usage, "%w", err)
	}
	d, err := c.client.Directory(ctx, parsed)
	if err != nil {
		return nil, public(err)
	}
	return &Directory{d}, nil
}

// Close stops the client. Close its images and directories first. It returns an error if one is still open, or if
// requests are undelivered when ctx ends. Those requests stay in the folder for the next [Open]. A further
// call waits for the first, and returns nil.
func (c *Client) Close(ctx context.Context) error { return c.closing.run(ctx, c.client.Close) }

// Directory is a handle for a directory. Its operations are safe (durable) when they return.
type Directory struct{ dir *gateway.Directory }

// Close releases the handle. Images that were opened through it stay open.
func (d *Directory) Close() { d.dir.Close() }

// Check waits until an owner serves the directory and the client has recovered. It reports an eviction once.
func (d *Directory) Check(ctx context.Context) error { return public(d.dir.Check(ctx)) }

// Size returns the size of an image in bytes.
func (d *Directory) Size(ctx context.Context, image string) (uint64, error) {
	found, err := d.dir.Lookup(ctx, image, "")
	return found.Size, public(err)
}

// Create creates an empty image. Its size is a multiple of 512 bytes.
func (d *Directory) Create(ctx context.Context, image string, size uint64) error {
	return d.operate(ctx, events.ImageCreated{Name: image, Size: size}, image)
}

// Resize changes the size of an image. It shrinks an image only with allowShrink, and not while a client has it open.
// Clients that have it open see a larger size when they reopen it.
func (d *Directory) Resize(ctx context.Context, image string, size uint64, allowShrink bool) error {
	found, err := d.find(ctx, image)
	switch {
	case err != nil:
		return err
	case allowShrink:
		return public(d.dir.Operate(ctx, events.ImageResized{Image: found.Image, Size: size}))
	case size < found.Size:
		return refuse(fault.Busy, "image %q would shrink from %d to %d bytes and lose what lies beyond", image, found.Size, size)
	}
	// The version makes the owner refuse the resize if the image has grown meanwhile, and would now shrink.
	return public(d.dir.Operate(ctx, events.ImageResized{Image: found.Image, Size: size}, found.Version))
}

// Rename replaces a name of an image by an unused one.
func (d *Directory) Rename(ctx context.Context, image, to string) error {
	return d.onImage(ctx, image, to, func(id events.ImageID) events.Event { return events.ImageRenamed{Image: id, From: image, To: to} })
}

// Link gives an image an additional name.
func (d *Directory) Link(ctx context.Context, image, name string) error {
	return d.onImage(ctx, image, name, func(id events.ImageID) events.Event { return events.ImageLinked{Image: id, Name: name} })
}

// Remove removes one name of an image. Removing the last name removes the image, which is refused while other clients
// have the image open. If only this client has it open, the image remains as NAME.orphan-NUMBER until it is closed.
func (d *Directory) Remove(ctx context.Context, image string) error {
	return d.onImage(ctx, image, image, func(id events.ImageID) events.Event { return events.ImageUnlinked{Image: id, Name: image} })
}

// Snapshot takes a snapshot of an image. It contains all writes that any client has answered.
func (d *Directory) Snapshot(ctx context.Context, image, name string) error {
	return d.onImage(ctx, image, name, func(id events.ImageID) events.Event {
		return events.SnapshotsCreated{Name: name, Images: []events.ImageID{id}}
	})
}

// SnapshotAll takes a snapshot of all images at one position.
func (d *Directory) SnapshotAll(ctx context.Context, name string) error {
	return d.operate(ctx, events.SnapshotsCreated{Name: name, Group: true}, name)
}

// find looks an image up. It reports an eviction first, because that may be why the image is missing.
func (d *Directory) find(ctx context.Context, image string) (clientproto.Description, error) {
	if err := d.Check(ctx); err != nil {
		return clientproto.Description{}, err
	}
	found, err := d.dir.Lookup(ctx, image, "")
	return found, public(err)
}

// onImage looks an image up, and executes the operation that intent builds from the image's ID. name is the image name
// or snapshot name that the operation contains, and must be valid.
func (d *Directory) onImage(ctx context.Context, image, name string, intent func(events.ImageID) events.Event) error {
	found, err := d.find(ctx, image)
	if err != nil {
		return err
	}
	return d.operate(ctx, intent(found.Image), name)
}

// operate validates names, and then executes an operation.
func (d *Directory) operate(ctx context.Context, intent events.Event, names ...string) error {
	for _, name := range names {
		if err := events.CheckName(name); err != nil {
			return refuse(fault.Usage, "%w", err)
		}
	}
	return public(d.dir.Operate(ctx, intent))
}

// Image is an open image or snapshot. While it is open, it cannot be removed, rolled back or shrunk.
type Image struct {
	image   *gateway.Image
	closing *closing
}

// Open opens an image for reading and writing. Unless the image has the feature shared, Open fails while another writer
// is connected, and revokes the right of a writer that is disconnected.
func (d *Directory) Open(ctx context.Context, image string) (*Image, error) {
	opened, err := d.open(ctx, image, "", false)
	if err != nil {
		return nil, public(err)
	}
	i := &Image{image: opened, closing: newClosing()}
	// Checking an empty write refuses an image that is read-only. Take then gets the right to write.
	err = i.check(0, 0, true)
	if err == nil {
		err = public(opened.Take(ctx))
	}
	if err != nil {
		_ = opened.Close(ctx) // it has written nothing
		return nil, err
	}
	return i, nil
}

func (d *Directory) open(ctx context.Context, image, snapshot string, readOnly bool) (*gateway.Image, error) {
	if err := d.dir.Admit(ctx, image, snapshot); err != nil {
		return nil, err
	}
	return d.dir.Open(ctx, image, snapshot, readOnly)
}

// OpenReadOnly opens IMAGE or IMAGE@SNAPSHOT for reading.
func (d *Directory) OpenReadOnly(ctx context.Context, name string) (*Image, error) {
	image, snapshot, isSnapshot := strings.Cut(name, "@")
	if isSnapshot {
		if err := events.CheckName(snapshot); err != nil {
			return nil, refuse(fault.Usage, "snapshot of %.100q: %w", name, err)
		}
	}
	opened, err := d.open(ctx, image, snapshot, true)
	if err != nil {
		return nil, public(err)
	}
	return &Image{image: opened, closing: newClosing()}, nil
}

// Size returns the size in bytes that the image had when it was opened.
func (i *Image) Size() uint64 { return i.image.Info().Size }

// check refuses a request on a closed image, a change of a read-only one, and a range beyond the image's end.
func (i *Image) check(offset, length uint64, changes bool) error {
	switch info := i.image.Info(); {
	case i.closing.begun.Load():
		return &codedError{error: fault.New(fault.Usage, "image %s is closed", info.Name), closed: true}
	case changes && info.ReadOnly:
		return refuse(fault.ReadOnly, "image %s is read-only", info.Name)
	case offset > info.Size || length > info.Size-offset:
		return refuse(fault.Usage, "%d bytes at %d do not lie in image %s of %d bytes", length, offset, info.Name, info.Size)
	}
	return nil
}

// result prepares the error of a request for the caller. If the image was closed meanwhile, result returns the error
// for a closed image instead, because the request's own error could look like an eviction.
func (i *Image) result(err error) error {
	if err == nil {
		return nil
	}
	return cmp.Or(i.check(0, 0, false), public(err))
}

// Read fills p from an offset.
func (i *Image) Read(ctx context.Context, p []byte, offset uint64) error {
	if err := i.check(offset, uint64(len(p)), false); err != nil {
		return err
	}
	return i.result(i.image.ReadAt(ctx, p, offset))
}

// Write stores p at an offset. When it returns, the data survives a crash of this process and of the owner's. After
// [Image.Flush] it also survives a power loss of both machines. More than 256 KiB are written in pieces.
func (i *Image) Write(ctx context.Context, p []byte, offset uint64) error {
	if err := i.check(offset, uint64(len(p)), true); err != nil || len(p) == 0 {
		return err
	}
	write := func(ctx context.Context, done func(error)) { i.image.Write(ctx, p, offset, false, done) }
	return i.result(i.image.Await(ctx, write))
}

// Discard makes a range read as zeroes, and frees its space.
func (i *Image) Discard(ctx context.Context, offset, length uint64) error {
	if err := i.check(offset, length, true); err != nil || length == 0 {
		return err
	}
	discard := func(ctx context.Context, done func(error)) {
		i.image.Zero(ctx, nbd.ZeroRequest{Offset: offset, Length: length}, done)
	}
	return i.result(i.image.Await(ctx, discard))
}

// Flush returns when all writes that have returned are safe at the owner.
func (i *Image) Flush(ctx context.Context) error {
	if err := i.check(0, 0, false); err != nil {
		return err
	}
	return i.result(i.image.Await(ctx, i.image.Flush))
}

// Close flushes and closes the image. If ctx ends first, the client finishes in the background. A further call waits
// for the first, and returns nil.
func (i *Image) Close(ctx context.Context) error { return i.closing.run(ctx, i.image.Close) }
