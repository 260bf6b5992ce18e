from hypercache.roles.base import default_name


def test_default_names_contain_the_node_id():
    assert [default_name("node", node_id) for node_id in (1, 2, 300)] == ["node-1", "node-2", "node-300"]
    assert default_name("proxy", 0x0012_3456_789A_BCDE) == "proxy-00123456"
