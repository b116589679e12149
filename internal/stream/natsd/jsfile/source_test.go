package jsfile

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// source is the folder with the code of the server that go.mod names.
type source string

func serverSource(t *testing.T) source {
	t.Helper()
	dir, err := exec.CommandContext(t.Context(), "go", "list", "-find", "-f", "{{.Dir}}", "github.com/nats-io/nats-server/v2/server").Output()
	if err != nil {
		t.Fatalf("find the server's source: %v", err)
	}
	return source(strings.TrimSpace(string(dir)))
}

// read returns a file without its comments, and with one space between words.
func (s source) read(t *testing.T, file string) string {
	t.Helper()
	code, err := os.ReadFile(filepath.Join(string(s), file))
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(strings.Fields(regexp.MustCompile(`// .*`).ReplaceAllString(string(code), "")), " ")
}

func (s source) mustHave(t *testing.T, file string, pieces ...string) {
	t.Helper()
	code := s.read(t, file)
	for _, piece := range pieces {
		if !strings.Contains(code, piece) {
			t.Errorf("the server's %s lacks: %s", file, piece)
		}
	}
}

func TestServerHasTheLayout(t *testing.T) {
	t.Parallel()
	server, is := serverSource(t), func(name string, value any) string { return fmt.Sprintf(" %s = %#v ", name, value) }
	server.mustHave(t, "jetstream.go", is("JetStreamStoreDir", StoreFolder("")), "strings.HasPrefix(fi.Name(), tsep)")
	server.mustHave(t, "filestore.go",
		is("streamsDir", filepath.Base(StreamsFolder(""))),
		is("JetStreamMetaFile", configFile),
		is("JetStreamMetaFileSum", configSumFile),
		is("metaTmpSuffix", stagedSuffix),
		is("consumerDir", consumersFolder),
		is("msgDir", blocksFolder),
		is("purgeDir", purgedFolder),
		is("blkScan", "%d"+blockSuffix),
		is("streamStreamStateFile", indexFile),
		is("msgHdrSize", recordHeader),
		is("checksumSize", checksumBytes),
		fmt.Sprintf("fullStateMagic = uint8(%d)", indexMagic),
		fmt.Sprintf("fullStateVersion = uint8(%d)", indexVersion),
		fmt.Sprintf("rlBadThresh = %d * 1024 * 1024 ", recordMax>>20),
		fmt.Sprintf("closeFDsIdle = %v * time.Second", idleFileTimeout.Seconds()),
		"hbit = 1 << 31 ebit = 1 << 63 tbit = 1 << 62 )",                                   // headersFlag, recordUnused, recordTombstone
		"tsep+filepath.Base(fs.fcfg.StoreDir)+tsep+nuid.Next())",                           // the name of a deleted stream
		"defaultLargeBlockSize = 8 * 1024 * 1024 ", "maxBlockSize = defaultLargeBlockSize", // below bus.TrimSlack
		"FileStreamInfo struct { Created time.Time StreamConfig }",
	)
	server.mustHave(t, "raft.go",
		is("snapshotsDir", snapshotsFolder),
		is("snapFileT", snapshotName),
		is("termVoteFile", termFile), "term = le.Uint64(buf[0:])",
		is("idLen", peerIDBytes),
		fmt.Sprintf("appendEntryBaseLen = idLen + %d*8 + 2 ", (appendHeaderBytes-peerIDBytes)/8),
		"( EntryNormal EntryType = iota ",
		"func (s *Server) lookupRaftNode(group string) RaftNode {", // natsd links to it
	)
	server.mustHave(t, "jetstream_cluster.go",
		is("defaultStoreDirName", filepath.Base(RaftFolder(""))),
		is("defaultMetaGroupName", MetaGroup),
		`"%s-R%d%s-%s", prefix, len(peers), storage.String()[:1]`, // InMemory
		"os.RemoveAll(filepath.Join(streamDir, sa.Config.Name))",  // a member needs no FinishDeletion
		"LastSeq uint64 `json:\"last_seq\"` Subject", "*JSApiStreamPurgeRequest `json:\"request,",
	)
	server.mustHave(t, "accounts.go", // natsd links to it
		"func (a *Account) subscribeInternal(subject string, cb msgHandler) (*subscription, error) {")
	server.mustHave(t, "route.go", // natsd links to it
		"func (s *Server) sendSubsToRoute(route *client, idx int, account string) {")
	server.mustHave(t, "events.go",
		"type msgHandler func(sub *subscription, client *client, acc *Account, subject, reply string, rmsg []byte)")
	server.mustHave(t, "jetstream_api.go", "JSApiStreamPurgeRequest struct { Sequence uint64 `json:\"seq,")
}

func TestServerNumbersTheOperations(t *testing.T) {
	t.Parallel()
	_, list, _ := strings.Cut(serverSource(t).read(t, "jetstream_cluster.go"), " entryOp = iota ")
	list, _, _ = strings.Cut(list, ")")
	names := strings.Fields("first " + list)
	for name, number := range map[string]int{
		"streamMsgOp": opMessage, "purgeStreamOp": opPurge, "compressedStreamMsgOp": opCompressedMessage,
		"batchMsgOp": opBatchMessage, "batchCommitMsgOp": opBatchCommit,
	} {
		if got := slices.Index(names, name); got != number {
			t.Errorf("%s is %d, not %d", name, got, number)
		}
	}
	if last := names[len(names)-1]; last != "resetSeqOp" {
		t.Errorf("%s is new: if it carries messages, a rescue must read it", last)
	}
}
