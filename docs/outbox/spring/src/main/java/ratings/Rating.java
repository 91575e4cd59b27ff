package ratings;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;

@Entity
class Rating {
    @Id String id;
    String customer;
    int stars;
}
