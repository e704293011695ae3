"""The tour shows the code as it is."""

from tools.tour import TOUR, updated


def test_the_excerpts_and_links_of_the_tour_are_current():
    tour = TOUR.read_text()
    assert tour == updated(tour), "run `make generate`, and check the text around the change"
