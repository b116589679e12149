package plan

import "testing"

func TestOnlyTheLargestGuestsLackMemory(t *testing.T) {
	only := []int{0}
	expect(t, Place([]Demand{{"large", 22, only}, {"small", 1, only}}, []uint64{8}), map[string]Placement{"large": {Short: 15}, "small": {}})
	expect(t, Place([]Demand{{"a", 7, only}, {"b", 2, only}, {"c", 2, only}, {"d", 9, only}}, []uint64{8}),
		map[string]Placement{"a": {Short: 3}, "b": {}, "c": {}, "d": {Short: 9}})
}
