//go:build long

package rpc_test

import (
	"fmt"
	"testing"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// BenchmarkEncodeDirectories encodes the answer that holds 10,000 directories.
func BenchmarkEncodeDirectories(b *testing.B) {
	all := make([]api.Directory, 10_000)
	for i := range all {
		all[i] = api.Directory{Pool: "vms", Path: fmt.Sprintf("/d%05d", i), Name: fmt.Sprintf("vms/d%05d", i), Node: "n1", MappedTo: "n1", State: "mapped", Epoch: 1}
	}
	b.ReportAllocs()
	for b.Loop() {
		b.SetBytes(int64(len(rpc.EncodeAnswer(all, nil, events.LevelNewest))))
	}
}
