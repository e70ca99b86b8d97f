//! What clients read of a header again when another one, or they themselves, have changed it.

use super::{ALONE, BLOCK, Pools, SHARED, SMALL, block, run};
use cairn_client::image::*;

/// With thousands of snapshots, the list of them took most of the time.
#[test]
fn no_client_reads_the_list_of_snapshots_when_one_comes_or_goes() {
    run(async {
        let pools = Pools::new(1);
        let io = pools.client();
        create(&io, "disk", SMALL).await.unwrap();
        let disk = Image::open(&io, "disk", ALONE).await.unwrap();
        disk.write(0, block(1)).await.unwrap();
        let other = Image::open(&pools.client(), "disk", SHARED).await.unwrap();
        let lists = pools.calls("get_snapcontext");
        for n in 0..20 {
            disk.write(n % 8 * BLOCK, block(2)).await.unwrap();
            disk.create_snapshot(&n.to_string()).await.unwrap();
        }
        // Neither the oldest nor the newest first: the changes of a snapshot count for the next one.
        for n in (0..20).map(|n| (n * 7 + 3) % 20) {
            disk.remove_snapshot(&n.to_string()).await.unwrap();
        }
        assert_eq!(pools.calls("get_snapcontext"), lists);
        other.close().await.unwrap();
        disk.close().await.unwrap();
    });
}
