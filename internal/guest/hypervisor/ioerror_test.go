package hypervisor

import (
	"maps"
	"testing"
)

func TestFailedRequestsAreCountedByAlias(t *testing.T) {
	got, err := failedRequestsIn(`{"return":[
		{"device":"","qdev":"/machine/peripheral/virtio-disk0/virtio-backend","parent":{"stats":{"failed_wr_operations":100}},
		 "stats":{"failed_rd_operations":1,"failed_wr_operations":2,"failed_flush_operations":4,"invalid_wr_operations":100}},
		{"device":"","qdev":"scsi0-0-0-0","stats":{"failed_unmap_operations":8}}],"id":"libvirt-7"}`)
	if want := map[string]uint64{"virtio-disk0": 7, "scsi0-0-0-0": 8}; err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v (%v), want %v", got, err, want)
	}
	if _, err := failedRequestsIn(`{"error":{"class":"GenericError"}}`); err == nil {
		t.Error("a refusal counts as free of errors")
	}
}
