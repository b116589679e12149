package bus

import (
	"context"

	"tidemark/events"
	"tidemark/internal/stream/natsd/jsfile"
)

// fileServer is a [Syncer] that can read the files of its server.
type fileServer interface {
	Reader(stream string) *jsfile.Reader
}

// Files reads a log from the files of the server in this process. That costs one copy of a message, and no network.
//
// In a cluster those files lag, and may be missing, or be left from a deleted stream of the same name. So a message is
// known to be intact, but not to be in the log, and a missing one proves nothing.
type Files struct {
	reader *jsfile.Reader
	first  uint64 // the sequence that begins the block in which reading began
}

// Files returns a reader of the log's messages that reads the files of the in-process NATS server directly, beginning
// at the sequence from. The caller must close the reader. Files returns nil if this process has no server, or if the
// server's files have no message at or before that sequence.
func (l *Log) Files(from uint64) *Files {
	server, ok := l.bus.syncer.(fileServer)
	if !ok {
		return nil
	}
	reader := server.Reader(l.name)
	first, ok := reader.SeekBlock(from)
	if !ok {
		return nil
	}
	return &Files{reader: reader, first: first}
}

// HasOwnFiles reports whether only the server in this process stores the log. [Log.Files] then has each message before its
// append returns.
func (l *Log) HasOwnFiles() bool {
	_, embedded := l.bus.syncer.(fileServer)
	return embedded && !l.bus.clustered()
}

// Close releases the file that is open. A later Read searches afresh.
func (f *Files) Close() { f.reader.Close() }

// Read returns a message, decoded and encoded, or false if the files do not have it intact.
func (f *Files) Read(sequence uint64) (events.JournalMessage, []byte, bool) {
	data, ok := f.reader.Read(sequence)
	if !ok {
		return nil, nil, false
	}
	m, err := events.DecodeJournal(data)
	return m, data, err == nil
}

// Probe returns the data of a message, for a search that looks at a few. It prefers the server's files, because the server loads a
// whole block for each message, and keeps it in memory. So it may still return a message that has just been trimmed.
func (l *Log) Probe(ctx context.Context, sequence uint64) ([]byte, error) {
	if l.HasOwnFiles() {
		if files := l.Files(sequence); files != nil {
			defer files.Close()
			if _, data, ok := files.Read(sequence); ok {
				return data, nil
			}
		}
	}
	m, err := l.Get(ctx, sequence)
	return m.Data, err
}

// FirstOfBlock finds the server's block file that holds a sequence. It returns the sequence of the first message in
// that file, and the journal mark at which that message ends. That message is a cheap place to trim: the server then
// only deletes whole files. A trim at any other message makes the server read a block file, and often rewrite it. ok is
// false unless the log is stored by a single server in this process.
func (l *Log) FirstOfBlock(sequence uint64) (first uint64, ends events.Mark, ok bool) {
	if !l.HasOwnFiles() {
		return 0, ends, false
	}
	files := l.Files(sequence)
	if files == nil {
		return 0, ends, false
	}
	defer files.Close()
	m, _, ok := files.Read(files.first)
	if !ok {
		return 0, ends, false
	}
	return files.first, m.Ends(), true
}
