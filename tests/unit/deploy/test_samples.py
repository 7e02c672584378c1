"""The share of the tests that `make faults` and `make oracle` draw."""

from tests.kit.samples import draw_share

NAMES = [f"test_{number}" for number in range(200)]


def test_share_does_not_depend_on_the_order_of_collection():
    drawn = draw_share(NAMES, 5)
    assert len(set(drawn)) == 10
    assert drawn == draw_share(NAMES[::-1], 5)


def test_share_is_rounded_up_and_can_be_everything():
    assert len(draw_share(NAMES[:3], 5)) == 1
    assert set(draw_share(NAMES, 100)) == set(NAMES)
