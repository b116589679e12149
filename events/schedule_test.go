package events

import (
	"bytes"
	"testing"
)

func TestLaterSettingsOfAScheduleAreSkipped(t *testing.T) {
	want := ScheduleSet{Name: "n", Settings: ScheduleSettings{EverySeconds: 5, Backup: BackupSettings{KeepCounts: KeepCounts{Monthly: 7}, ContinuousKeepSeconds: 77}}, Since: 9, Tree: "vms/..."}
	data := EncodeEntry(Entry{Event: want})
	data = bytes.Replace(data, appendArray(appendString(nil, "n"), scheduleSettingsFields+3), appendArray(appendString(nil, "n"), scheduleSettingsFields+5), 1)
	data = bytes.Replace(data, []byte{77}, appendList(appendBool([]byte{77}, true), []uint32{1, 2}), 1)
	if got, err := DecodeEntry(data); err != nil || got.Event != want {
		t.Errorf("%+v, %v", got.Event, err)
	}
}
