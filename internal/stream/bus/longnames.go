package bus

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/stream/natsd/jsfile"
)

// filesMayStay reports whether the server may keep the files of a stream that it deletes: see [jsfile.OutlivesDeletion].
// A Tidemark process that embeds the server removes them.
func (b *Bus) filesMayStay(stream string) bool {
	switch b.syncer.(type) {
	case pinner, *RemoteSyncer:
		return false
	}
	return jsfile.OutlivesDeletion(stream) && !b.clustered()
}

// emptyIfFilesStay drops all messages of a stream that is about to be deleted, if the deletion may leave them on the disk.
func (b *Bus) emptyIfFilesStay(ctx context.Context, stream string) error {
	if !b.filesMayStay(stream) {
		return nil
	}
	s, err := b.js.Stream(ctx, stream)
	if err != nil {
		return err
	}
	return s.Purge(ctx)
}

// refuseRemains deletes a journal that was just created, and returns an error, if the server has made it from the files
// of an emptied one. It would continue that one's sequences, and its readers expect it to begin at 1.
func (b *Bus) refuseRemains(ctx context.Context, created *jetstream.StreamInfo) error {
	name := created.Config.Name
	emptied := created.State.Msgs == 0 && created.State.LastSeq > 0
	if !emptied || !events.TakesWrites(name) || !b.filesMayStay(name) {
		return nil
	}
	refusal := fault.New(fault.NotReady,
		"the NATS server cannot delete the folder of a journal with so long a name: remove %s from its store_dir, while it runs",
		jsfile.StreamFolder("", name))
	return errors.Join(refusal, b.js.DeleteStream(ctx, name))
}
