//! `imprint client` and `imprint top`.

use super::*;

#[test]
fn clients_are_listed_ranked_and_disconnected() {
    let live = Live::start(1);
    live.ok("topic create t");
    live.pipe("produce t", "one\n");
    let address = live.cluster.nodes[0].addresses().http.to_string();
    let mut http = std::net::TcpStream::connect(address).unwrap();
    let get = "GET /livez HTTP/1.1\r\nHost: localhost\r\nUser-Agent: a\tprobe\r\n\r\n";
    http.write_all(get.as_bytes()).unwrap();
    http.read_exact(&mut [0]).unwrap();
    let own = format!("--address {}", http.local_addr().unwrap());

    let listed = live.ok(&format!("client list {own} --protocol HTTP"));
    assert!(listed.contains(r"a\tprobe"), "{listed}");
    assert!(listed.contains("open connections: 1;"), "{listed}");
    let writers = live.json("client list --topic t --by client --ended --sort in");
    let writer = &writers["rows"][0];
    assert_eq!(writer["topics_written"], json!(["t"]), "{writers}");
    let software = writer["software"].as_str().unwrap();
    assert!(software.starts_with("imprint-client/"), "{software}");
    assert_reports(&live.run("client list --topic none", ""), 3, "no topic");

    let top = live.json(&format!("top {own} --interval 100ms"));
    assert_eq!(top["users"]["rows"][0]["connections"], 1, "{top}");
    assert_eq!(top["clients"]["total"]["requests"]["value"], 0, "{top}");
    let tables = live.ok("top --by address --interval 100ms -n 2");
    assert_eq!(tables.matches("FAILED LOGINS").count(), 2, "{tables}");
    assert!(!tables.contains('\x1b'));

    assert_reports(&live.run("client disconnect -y", ""), 2, "say whose");
    let disconnect = format!("client disconnect {own}");
    assert_reports(&live.run(&disconnect, ""), 2, "--yes is required");
    let done = live.json(&format!("{disconnect} -y"));
    assert_eq!(done["disconnected"], json!({ "value": 1, "missing": null }));
    // The command's own connection may get the port that is now free.
    assert_eq!(
        live.json(&format!("client list {own} --protocol HTTP"))["rows"],
        json!([])
    );
}
