package imageio

import (
	"cmp"
	"context"
	"fmt"

	"tidemark/events"
	"tidemark/internal/admin"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
	"tidemark/internal/feature/parcel"
	"tidemark/internal/gateway"
	"tidemark/internal/nbd"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/hints"
	"tidemark/internal/transfer/diskfile"
)

const (
	sectorBytes = 512
	// pipeStartBytes is the first size of the image for a pipe. It doubles, because each resize pauses the directory's
	// writers.
	pipeStartBytes = 64 << 20
)

func roundToSectors(bytes uint64) uint64 {
	return (bytes + sectorBytes - 1) / sectorBytes * sectorBytes
}

// ImportOptions are the flags of an import.
type ImportOptions struct {
	Format          diskfile.Format // empty: raw, unless the file looks like something else
	AllowOtherFiles bool
	ObjectSize      uint64 // bytes; zero: the default
}

// stage says what a failure of an import has to undo.
type stage uint8

const (
	starting stage = iota // nothing
	creating              // the image is requested, and its ID is not known
	created               // the image is to be removed
	kept                  // the image is complete, and the user has to rename it
)

// importer is one import.
type importer struct {
	Session
	name       events.ImageName
	source     *diskfile.Source
	format     diskfile.Format      // as the user has named it
	conversion *diskfile.Conversion // nil for a raw source
	directory  api.Directory
	link       *gateway.Directory
	stage      stage
	// image is the image under its temporary name, with its current size. It is set once it is created.
	image api.Image
}

// Import creates an image with the content of a disk file, device or pipe. It also creates the image's directory if
// that is missing. See [diskfile.Open] for file.
func (s Session) Import(ctx context.Context, file string, name events.ImageName, o ImportOptions) (admin.CreatedImage, error) {
	source, err := diskfile.Open(ctx, file, s.In)
	if err != nil {
		return admin.CreatedImage{}, err
	}
	defer source.Close()
	i := &importer{Session: s, name: name, source: source, format: o.Format, stage: starting}
	defer i.Progress.End()
	size, err := i.inspect(ctx, o)
	if err != nil {
		return admin.CreatedImage{}, err
	}

	request := api.ImageCreateRequest{Image: temporaryName(name.Image), Size: roundToSectors(size), ObjectSize: o.ObjectSize}
	if err := api.CheckCreation(request); err != nil { // before a directory is created for it
		return admin.CreatedImage{}, err
	}
	if err := i.prepare(ctx); err != nil {
		return admin.CreatedImage{}, err
	}
	if err := i.runAsClient(ctx, request); err != nil {
		return admin.CreatedImage{}, err
	}

	image, err := api.ImageInfo.Call(context.WithoutCancel(ctx), s.host(i.directory), api.ImageRequest{Image: name.Image})
	if err != nil {
		err = fmt.Errorf("%s is imported, but cannot be shown: %w", name, err)
	}
	return admin.CreatedImage{Image: image, SingleMaster: i.directory.SingleMaster}, err
}

// inspect checks that the source has the format that the user has named, and prepares its conversion if it is not raw.
// It returns the size with which to create the image. For a raw pipe, whose length is unknown, that is only an initial
// size.
func (i *importer) inspect(ctx context.Context, o ImportOptions) (size uint64, err error) {
	switch o.Format {
	case "":
		err = i.source.CheckRaw(i.name.String())
	case diskfile.Raw:
	default:
		if i.source.Size() == 0 { // a pipe, which the conversion first stores in a file
			if err := i.checkNameIsFree(ctx); err != nil { // fail now, and not after the whole pipe has been stored
				return 0, err
			}
			i.Progress.Begin("reading " + i.source.String())
		}
		i.conversion, err = diskfile.NewConversion(ctx, i.source, diskfile.ConversionConfig{
			Format: o.Format, AllowOtherFiles: o.AllowOtherFiles, Image: i.name.String(), Stored: i.Progress.Count,
		})
		if err != nil {
			return 0, err
		}
		for _, warning := range i.conversion.Warnings() {
			i.Progress.End()
			i.Console.Warnf("%s", warning)
		}
		return i.conversion.Size(), nil
	}
	return cmp.Or(i.source.Size(), pipeStartBytes), err
}

func (i *importer) checkNameIsFree(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, i.Timeout)
	defer cancel()
	err := api.ImageInfo.Do(ctx, i.Site.HostOf(i.name.DirectoryName), api.ImageRequest{Image: i.name.Image})
	if err == nil {
		return fault.New(fault.Exists, "image %s exists: an import creates a new one, so remove it or choose another name", i.name)
	}
	return fault.Ignore(fault.NotFound, err)
}

// prepare finds or creates the image's directory, and removes what killed imports of the image have left. It fails
// unless both the image's final name and the temporary name that it has during the import are free.
func (i *importer) prepare(ctx context.Context) (err error) {
	limited, cancel := context.WithTimeout(ctx, i.Timeout)
	defer cancel()
	if i.directory, err = i.Site.ResolveOrCreate(limited, i.name.DirectoryName); err != nil {
		return err
	}
	killed, err := i.killedImports(ctx)
	if err != nil {
		return err
	}
	// Probe whether this key may attach. The probe is denied at once, whereas the importing client would wait in vain.
	err = api.ClientAttach.Do(ctx, i.host(i.directory), api.AttachRequest{Probe: true})
	if fault.CodeOf(err) == fault.Denied {
		return err
	}
	// Clean up even if the final name is taken, because an import may have been killed after it had renamed its image.
	if err := i.removeLeftovers(ctx, killed); err != nil {
		return err
	}
	return i.checkNameIsFree(ctx)
}

// runAsClient attaches to the directory as a client, like a gateway, imports the image, and detaches again. If the
// import fails, it removes the incomplete image, or warns the user that the image may remain.
func (i *importer) runAsClient(ctx context.Context, r api.ImageCreateRequest) (err error) {
	folder, removeFolder, err := NewClientFolder()
	if err != nil {
		return err
	}
	defer removeFolder()
	client, err := gateway.Open(gateway.Config{
		Data: folder, Name: clientName(i.name.Image), Sites: []gateway.Site{i.Site.GatewaySite()}, Timeout: i.Timeout,
	})
	if err != nil {
		return err
	}
	if i.link, err = client.Directory(ctx, i.name.DirectoryName); err == nil {
		err = i.run(ctx, r)
		i.Progress.End()
	}

	ctx, cancel := i.cleanupContext(ctx, err)
	defer cancel()
	undoErr := i.undo(ctx, err)
	// If the incomplete image may remain, the link is not closed, so the owner keeps its record of this client. That
	// record proves to the next import that the image is a leftover, which it may remove.
	if i.link != nil && undoErr == nil {
		i.link.Close()
	}
	_ = client.Close(ctx) // what it has not delivered belongs to an import that has failed
	if undoErr != nil {
		temporary := i.name.Join(r.Image)
		clearClient := hints.Command("client", "clear", i.directory.Name, client.ID().String())
		removeImage := hints.Command("image", "remove", temporary)
		i.Console.Warnf("the incomplete image %s may remain (%v): the next import of that name removes it, and so do `%s` and `%s`",
			temporary, undoErr, clearClient, removeImage)
	} else if i.stage >= created {
		// The owner has normally forgotten the client by now, but not if it was evicted, or if the owner has just changed.
		_ = i.dismissClient(ctx, api.ClientClear, client.ID())
	}
	return err
}

// run creates the image under the temporary name in r, writes the disk to it, and renames it to its final name. It
// records its progress in i.stage, which tells the caller what to undo after a failure.
func (i *importer) run(ctx context.Context, r api.ImageCreateRequest) (err error) {
	if err := i.link.Check(ctx); err != nil {
		return err
	}
	steady := context.WithoutCancel(ctx) // an interrupt must not leave it unknown whether an operation was executed
	i.stage = creating
	if err := i.link.Operate(steady, events.ImageCreated{Name: r.Image, Size: r.Size, ObjectSize: r.ObjectSize}); err != nil {
		return err
	}
	if i.image, err = api.ImageInfo.Call(steady, i.host(i.directory), api.ImageRequest{Image: r.Image}); err != nil {
		return err
	}
	i.stage = created

	i.Progress.Begin("importing " + i.name.String())
	length, err := i.fill(ctx)
	if err != nil {
		return err
	}
	i.Progress.Update(length, length)
	if i.format == "" {
		if err := i.source.CheckRaw(i.name.String()); err != nil { // only now is the end of a pipe known
			return err
		}
	}
	if err := i.resize(ctx, roundToSectors(length)); err != nil {
		return err
	}

	// A snapshot of the whole directory may have captured the half-written image. Remove such snapshots, because after the
	// rename they would pass for snapshots of the complete image.
	err = cmp.Or(i.removeSnapshots(ctx, i.image), ctx.Err())
	if fault.CodeOf(err) == fault.Busy { // a snapshot is protected or in use
		i.stage = kept
		return prose.Errorf("%w; the whole disk is in %s: free its snapshots with `snap unprotect` and `snap remove`, then run `%s`",
			err, i.image.Name, hints.Command("image", "rename", i.image.Name, i.name.Image))
	}
	if err != nil {
		return err
	}

	err = i.link.Operate(steady, events.ImageRenamed{Image: i.image.ID, From: i.image.Image, To: i.name.Image})
	if fault.CodeOf(err) == fault.Exists {
		return fmt.Errorf("the name %s is not free any more: %w", i.name, err)
	}
	i.Progress.End()
	if err == nil && length != i.image.Size {
		i.Console.Infof("%s has %d bytes; the image ends with %d zeroes, which fill its last sector", i.source, length, i.image.Size-length)
	}
	return err
}

// fill writes the disk to the new image, and returns the disk's length once all of it is durable. It first tries to
// send the content as a parcel, which bypasses the journal, and otherwise uses ordinary writes.
func (i *importer) fill(ctx context.Context) (length uint64, err error) {
	if i.source.Size() == 0 { // the source is a pipe, which could not be read a second time if the parcel failed
		return i.fillThroughJournal(ctx)
	}
	site, err := i.Site.Connect()
	if err != nil {
		return 0, err
	}
	sender := parcel.Sender{Conn: site.Conn(), Directory: i.directory.ID, GaveUp: func(cause error) {
		i.Progress.End()
		i.Console.Warnf("the import begins again, through the journal: %v", cause)
		i.Progress.Begin("importing " + i.name.String())
	}}
	done, err := sender.Fill(ctx, i.image.UUID, func(ctx context.Context, to nbd.Device) (err error) {
		length, err = i.copy(ctx, to)
		return err
	})
	if done || err != nil {
		return length, err
	}
	return i.fillThroughJournal(ctx)
}

// fillThroughJournal writes the disk to the new image with ordinary, journaled writes, and returns the disk's length
// once all of them are durable. After a failure, it drops the writes that have not reached the owner yet.
func (i *importer) fillThroughJournal(ctx context.Context) (length uint64, err error) {
	image, err := i.link.Open(ctx, i.image.UUID, "", false) // the image itself, not a snapshot, and writable
	if err != nil {
		return 0, err
	}
	defer func() {
		closeCtx, cancel := i.cleanupContext(ctx, err)
		defer cancel()
		err = cmp.Or(err, image.Close(closeCtx))
	}()
	stopWatching := context.AfterFunc(ctx, image.Abandon)
	defer stopWatching()
	if err := image.Take(ctx); err != nil {
		return 0, err
	}

	copyCtx, fail := context.WithCancelCause(ctx) // the upload ends it with the first write that fails
	defer fail(nil)
	writes := newUpload(image, fail)
	if length, err = i.copy(copyCtx, writes); err == nil {
		err = writes.finish(copyCtx)
	}
	if err = cmp.Or(ctx.Err(), context.Cause(copyCtx), err); err != nil {
		image.Abandon()
		return 0, err
	}
	return length, nil
}

// copy submits the writes of the whole disk to a device, and returns the disk's length. The writes may still be in
// flight when it returns, so the caller must wait for them, and learn their errors, through the device.
func (i *importer) copy(ctx context.Context, to nbd.Device) (uint64, error) {
	if i.conversion != nil {
		advanced := func(at uint64) { i.Progress.Update(at, i.conversion.Size()) }
		return i.conversion.Size(), i.conversion.Copy(ctx, &watched{Device: to, advanced: advanced})
	}
	advanced := i.Progress.Count
	if size := i.source.Size(); size > 0 {
		advanced = func(at uint64) { i.Progress.Update(at, size) }
	}
	write := func(p []byte, off uint64) error {
		if end := roundToSectors(off + uint64(len(p))); end > i.image.Size { // a pipe has outgrown the image
			if err := i.resize(ctx, max(end, 2*i.image.Size)); err != nil {
				return err
			}
		}
		to.Write(ctx, p, off, false, func(error) {}) // without FUA; the device reports a failure to copy's caller
		return ctx.Err()
	}
	return i.source.Copy(ctx, write, advanced)
}

func (i *importer) resize(ctx context.Context, size uint64) error {
	if size == i.image.Size {
		return nil
	}
	i.image.Size = size
	return i.link.Operate(ctx, events.ImageResized{Image: i.image.ID, Size: size})
}
