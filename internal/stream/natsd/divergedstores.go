package natsd

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// DivergedStores reads the stores that a member has quarantined because the site continued without some of their
// messages. It is the [Config].Dir of that member.
type DivergedStores string

func isDiverged(folder string) bool {
	return strings.HasPrefix(filepath.Base(folder), quarantinedStorePrefix+string(diverged))
}

// holding returns the stores that have a stream, oldest first.
func (dir DivergedStores) holding(stream string) []string {
	return slices.DeleteFunc(quarantinedStores(string(dir)), func(store string) bool {
		there, _ := exists(filepath.Join(streamsFolder(store), stream)) // an unreadable store is skipped
		return !isDiverged(store) || !there
	})
}

// Has reports whether one of the stores has a stream.
func (dir DivergedStores) Has(stream string) bool { return len(dir.holding(stream)) > 0 }

// Read calls f with the messages of a stream from a sequence on, store after store. So a sequence may come again.
func (dir DivergedStores) Read(stream string, from uint64, f func(sequence uint64, data []byte) error) error {
	for _, store := range dir.holding(stream) {
		if err := readBlocks(store, stream, from, f); err != nil {
			return err
		}
		logs, err := raftLogs(store)
		if err == nil && logs[stream] != "" { // after a kill the newest messages are only there
			err = readRaftLog(logs[stream], func(p proposal) error {
				if p.after+1 < from {
					return nil
				}
				return f(p.after+1, p.data)
			})
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func readBlocks(store, stream string, from uint64, f func(sequence uint64, data []byte) error) error {
	files := &blockFiles{dir: filepath.Join(streamsFolder(store), stream, blocksFolder)}
	numbers, err := files.list()
	if err != nil {
		return err
	}
	slices.Sort(numbers)
	for _, n := range numbers {
		block, err := os.ReadFile(files.path(n))
		if err != nil {
			return err
		}
		if err := readRecords(block[:validBytes(stream, n, block)], from, f); err != nil {
			return err
		}
	}
	return nil
}

// readRecords calls f with the messages in a series of valid records.
func readRecords(records []byte, from uint64, f func(sequence uint64, data []byte) error) error {
	for ; len(records) > 0; records = records[recordLength(records):] {
		sequence := binary.LittleEndian.Uint64(records[4:])
		data := records[recordHeader+int(binary.LittleEndian.Uint16(records[20:])) : recordLength(records)-checksumBytes]
		if binary.LittleEndian.Uint32(records)&headersFlag != 0 {
			data = data[min(len(data), 4+int(binary.LittleEndian.Uint32(data))):]
		}
		if sequence >= from && sequence&recordUnused == 0 {
			if err := f(sequence, data); err != nil {
				return err
			}
		}
	}
	return nil
}
