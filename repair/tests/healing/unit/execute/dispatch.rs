//! Tests of `execute::dispatch`.

use cairn_repair::execute::dispatch::batch_tasks;

#[test]
fn batches_add_up_to_the_share() {
    for (usual, divisor, calls, tasks) in
        [(32, 1, 4, 8), (32, 2, 4, 4), (32, 4, 4, 2), (4, 2, 3, 0), (4, 2, 2, 1), (1, 4, 1, 1)]
    {
        assert_eq!(batch_tasks(usual, divisor, calls), tasks, "{usual} {divisor} {calls}");
    }
}
